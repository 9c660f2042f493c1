-- The constants of the schema. They are functions, because the planner replaces each call by its value. A variable
-- would be set at each request, and a generic plan could not take its value into account.

-- The `expires_at` of a session that is marked as expired.
CREATE FUNCTION lockkeeper.expired_mark() RETURNS timestamptz LANGUAGE sql IMMUTABLE RETURN timestamptz 'epoch';

-- The `session` of a job's mark.
CREATE FUNCTION lockkeeper.no_session() RETURNS bigint LANGUAGE sql IMMUTABLE RETURN 0;

-- The version with which a condition requires that a name has no record.
CREATE FUNCTION lockkeeper.no_record() RETURNS bigint LANGUAGE sql IMMUTABLE RETURN 0;

-- A position behind all entries.
CREATE FUNCTION lockkeeper.end_of_queue() RETURNS bigint LANGUAGE sql IMMUTABLE RETURN 9223372036854775807;

-- Into how many slots the names are hashed. It must be a power of two.
CREATE FUNCTION lockkeeper.slot_count() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 1024;

-- How many fencing tokens a request takes when it adds entries under a name.
CREATE FUNCTION lockkeeper.full_block() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 1024;

-- Under load, full blocks would let a counter run far ahead of the clock. A promoted standby that has missed the last
-- changes continues from its clock, and would then issue lower tokens. So while the counter leads by more than
-- `max_lead_us`, each caller gets only `min_share` tokens.
CREATE FUNCTION lockkeeper.max_lead_us() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 100000;
CREATE FUNCTION lockkeeper.min_share() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 16;

-- The most entries of a queue that is always read in full.
CREATE FUNCTION lockkeeper.short_queue() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 16;

-- How many entries from the head of a longer queue an excerpt has.
CREATE FUNCTION lockkeeper.excerpt_head() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 3;

-- The most waiters of one kind, and the most observers, that a change notifies.
CREATE FUNCTION lockkeeper.max_notified() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 64;

-- How many other sessions each heartbeat checks for expiry.
CREATE FUNCTION lockkeeper.checked_sessions() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 8;

-- The most entries, and the most records, that one call of `purge` deletes.
CREATE FUNCTION lockkeeper.purge_batch() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 100;

-- What `add_v1` replies for a name that was in use, if it has added no entry, and if it has added one.
CREATE FUNCTION lockkeeper.skipped_reply() RETURNS bigint[] LANGUAGE sql IMMUTABLE RETURN '{0, 0}'::bigint[];
CREATE FUNCTION lockkeeper.queued_reply() RETURNS bigint[] LANGUAGE sql IMMUTABLE RETURN '{0, 1}'::bigint[];
