-- The functions that read the queues. Two habits in this schema are for speed:
--
-- - Each lookup is a subquery of its own, often with OFFSET 0, instead of a join. The tables usually look empty to the
--   planner, which would then choose plans that are slow for a long queue.
-- - Functions are called in assignments, such as `ignored := f()`, instead of with PERFORM. An assignment starts no SQL
--   statement, and starting one costs more than running it.

-- The slot of a name, which selects its row in the table `counter`.
CREATE FUNCTION lockkeeper.slot(name text) RETURNS integer LANGUAGE sql IMMUTABLE
RETURN hashtext(name) & (lockkeeper.slot_count() - 1);

-- The notification channel on which the keeper of a session listens.
CREATE FUNCTION lockkeeper.channel_of(session bigint) RETURNS integer LANGUAGE sql IMMUTABLE
RETURN (session >> 32)::integer;

-- The first `count` entries of a name, among either its shared entries (readers and permits) or the others.
CREATE FUNCTION lockkeeper.head(name text, is_shared boolean, count integer) RETURNS SETOF lockkeeper.entry
LANGUAGE sql STABLE AS $$
    SELECT * FROM lockkeeper.entry e WHERE e.name = head.name AND e.is_shared = head.is_shared
    ORDER BY e.position LIMIT head.count
$$;

-- The entry that holds a mutex or an election.
CREATE FUNCTION lockkeeper.exclusive_holder(wanted text) RETURNS SETOF lockkeeper.entry LANGUAGE sql STABLE AS $$
    SELECT * FROM lockkeeper.head(wanted, is_shared => false, count => 1) e
    WHERE e.role IN ('mutex', 'candidate')
        AND coalesce(
            (SELECT s.position > e.position FROM lockkeeper.head(wanted, is_shared => true, count => 1) s), true
        )
$$;

-- The milliseconds until a moment, rounded up. Zero for a moment in the past, and for NULL.
CREATE FUNCTION lockkeeper.ms_until(moment timestamptz) RETURNS bigint LANGUAGE sql STABLE
RETURN greatest(0, ceil(1000 * date_part('epoch', moment - statement_timestamp())));

-- The milliseconds that a session has left.
CREATE FUNCTION lockkeeper.expiry(session_id bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN lockkeeper.ms_until((SELECT expires_at FROM lockkeeper.session WHERE id = session_id));
END $$;

-- An entry as the JSON array that the client's `EntryRow` parses. `reader` is the session of the client that reads, or
-- NULL. The time left is omitted for the reader's own entries. The age is included only for a reader without a session.
CREATE FUNCTION lockkeeper.describe(e lockkeeper.entry, reader bigint) RETURNS json LANGUAGE sql STABLE AS $$
    SELECT json_build_array(e.session, e.id, e.owner, e.role, e.position, e.token, e.tokens, e.text, CASE
        WHEN e.role = 'mark' THEN lockkeeper.ms_until(e.expires_at)
        WHEN e.session IS DISTINCT FROM reader THEN lockkeeper.expiry(e.session)
    END, CASE WHEN reader IS NULL THEN
        greatest(0, 1000 * date_part('epoch', statement_timestamp() - coalesce(e.granted_at, e.since)))::bigint
    END)
$$;

-- The entries that these owner ids have in a session under a name.
CREATE FUNCTION lockkeeper.owned(name text, session bigint, owners text[]) RETURNS SETOF lockkeeper.entry
LANGUAGE sql STABLE AS $$
    SELECT e.* FROM unnest(owned.owners) one_owner,
        LATERAL (SELECT * FROM lockkeeper.entry e WHERE e.session = owned.session AND e.owner = one_owner OFFSET 0) e
    WHERE e.name = owned.name
$$;

-- The part of a long queue that decides whether the `owners` hold the lock, and what they wait for. It has:
--
-- - the entries of the owners;
-- - among the shared entries: the first few, and the last one ahead of each entry of the owners;
-- - the same selection among the other entries.
--
-- An entry may appear twice.
CREATE FUNCTION lockkeeper.excerpt(wanted text, reader bigint, owners text[]) RETURNS lockkeeper.entry[]
LANGUAGE plpgsql STABLE AS $$
DECLARE
    own lockkeeper.entry[] := ARRAY(SELECT e FROM lockkeeper.owned(wanted, reader, owners) e);
    entries lockkeeper.entry[] := own;
    first lockkeeper.entry[];
    one lockkeeper.entry;
    shared boolean;
BEGIN
    FOREACH shared IN ARRAY '{false, true}'::boolean[] LOOP
        first := ARRAY(SELECT e FROM lockkeeper.head(wanted, shared, lockkeeper.excerpt_head()) e);
        entries := entries || first;
        CONTINUE WHEN cardinality(first) < lockkeeper.excerpt_head();

        FOREACH one IN ARRAY own LOOP
            entries := entries || ARRAY(
                SELECT e FROM lockkeeper.entry e WHERE name = wanted AND is_shared = shared AND position < one.position
                ORDER BY position DESC LIMIT 1
            );
        END LOOP;
    END LOOP;
    RETURN entries;
END $$;

-- The entries of a semaphore. The permits that are older than those of the `owners` are not listed, but counted in
-- `older`.
--
-- Some of them are listed anyway, because the reader may have to expire their sessions: all permits of sessions that
-- have run out of time, and one permit of the other session that expires first.
CREATE FUNCTION lockkeeper.count_permits(
    wanted text, reader bigint, owners text[], OUT entries lockkeeper.entry[], OUT older bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    first_own bigint := (
        SELECT coalesce(min(e.position), lockkeeper.end_of_queue())
        FROM lockkeeper.owned(wanted, reader, owners) e WHERE is_shared
    );
BEGIN
    WITH holder AS MATERIALIZED (
        SELECT session, places, coalesce(s.expires_at, lockkeeper.expired_mark()) AS expires_at FROM (
            SELECT session, array_agg(ctid) AS places FROM lockkeeper.entry
            WHERE name = wanted AND is_shared AND position < first_own AND role = 'permit' GROUP BY session
        ) e LEFT JOIN LATERAL (SELECT * FROM lockkeeper.session WHERE id = e.session OFFSET 0) s ON true
    )
    SELECT coalesce(sum(cardinality(places)), 0), ARRAY(SELECT e FROM lockkeeper.entry e WHERE ctid = ANY (ARRAY(
        SELECT unnest(places) FROM holder WHERE expires_at <= statement_timestamp()
        UNION ALL (SELECT places[1] FROM holder WHERE session <> reader ORDER BY expires_at LIMIT 1)
    ))) INTO older, entries FROM holder;

    older := older - cardinality(entries);
    entries := entries || ARRAY(
        SELECT e FROM lockkeeper.entry e WHERE name = wanted AND NOT (role = 'permit' AND position < first_own)
    );
END $$;

-- Reads the names in `reads` at one instant. Each snapshot has the revision, the record, the entries, and the number of
-- permits that were only counted. If a read has `owners`, a long queue is shortened by `excerpt` or `count_permits`.
CREATE FUNCTION lockkeeper.snapshots(reads jsonb, reader bigint) RETURNS json[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    queue record;
    one lockkeeper.entry;
    described json[];
    snapshots json[];
BEGIN
    FOR queue IN
        SELECT r.*,
            (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(r.name)) AS revision,
            (SELECT json_build_array(version, text) FROM lockkeeper.record WHERE name = r.name) AS stored,
            ARRAY(SELECT e FROM lockkeeper.entry e WHERE name = r.name LIMIT lockkeeper.short_queue() + 1) AS entries,
            0::bigint AS older_permits
        FROM jsonb_to_recordset(reads) AS r (name text, owners text[])
    LOOP
        IF cardinality(queue.entries) > lockkeeper.short_queue() THEN
            IF queue.owners IS NULL THEN
                queue.entries := ARRAY(SELECT e FROM lockkeeper.entry e WHERE name = queue.name);
            ELSIF queue.stored IS NOT NULL OR (queue.entries[1]).role IN ('applicant', 'permit') THEN
                SELECT * INTO queue.entries, queue.older_permits
                FROM lockkeeper.count_permits(queue.name, reader, queue.owners);
            ELSE
                queue.entries := lockkeeper.excerpt(queue.name, reader, queue.owners);
            END IF;
        END IF;

        described := '{}';
        FOREACH one IN ARRAY queue.entries LOOP
            described := array_append(described, lockkeeper.describe(one, reader));
        END LOOP;
        snapshots := array_append(snapshots, json_build_array(queue.revision, queue.stored, described, queue.older_permits));
    END LOOP;
    RETURN snapshots;
END $$;
