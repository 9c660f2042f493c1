-- Reading and changing the queues. Each lookup is a subquery of its own, because the tables look empty to the planner.
-- Starting a statement costs more than running it, so functions are called in assignments, which need no statement.

-- A change that may let waiters go on.
CREATE TYPE lockkeeper.change AS (name text, position bigint, role text);

CREATE TYPE lockkeeper.message AS (session bigint, payload text);

-- The result of a step, and what is left to do after its commit.
CREATE TYPE lockkeeper.outcome AS (reply json, messages lockkeeper.message[], reads jsonb, needs_flush boolean);

-- The request of `transact`. `locks` has the names that are written or have a condition.
CREATE TYPE lockkeeper.batch AS (
    session bigint, generation bigint, is_durable boolean, must_flush boolean, locks text[], turns integer,
    conditions jsonb, removals jsonb, additions jsonb, records jsonb, reads jsonb
);

-- Makes the commit wait for the disk and the synchronous standby. If that wait is cancelled, the commit still succeeds,
-- and only a warning says so.
CREATE FUNCTION lockkeeper.flush_at_commit() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored text;
BEGIN
    ignored := set_config('synchronous_commit', 'on', true) || set_config('client_min_messages', 'warning', true);
END $$;

-- Marks a session as expired if it `is_own`, or has run out of time, or is missing. Returns whether it did.
-- It always writes and flushes, so a primary that is cut off from its standby cannot answer.
CREATE FUNCTION lockkeeper.expire(ended bigint, is_own boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockkeeper.flush_at_commit();
    INSERT INTO lockkeeper.session AS s VALUES (ended, '0', 'epoch')
    ON CONFLICT (id) DO UPDATE SET expires_at = 'epoch' WHERE is_own OR s.expires_at <= clock_timestamp();
    RETURN FOUND;
END $$;

-- The reply to a session that has ended. It ends all holds of the keeper, so it is flushed too.
CREATE FUNCTION lockkeeper.gone(me bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockkeeper.expire(me, false);
    RETURN '"gone"';
END $$;

CREATE FUNCTION lockkeeper.slot(name text) RETURNS integer LANGUAGE sql IMMUTABLE RETURN hashtext(name) & 1023;

-- The slots of the names, in ascending order and each once.
CREATE FUNCTION lockkeeper.slots(names text[]) RETURNS integer[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF cardinality(names) <= 1 THEN
        RETURN array_remove(ARRAY[lockkeeper.slot(names[1])], NULL);
    END IF;
    RETURN ARRAY(SELECT DISTINCT lockkeeper.slot(name) FROM unnest(names) name ORDER BY 1);
END $$;

-- Takes the result of `slots`. The locks make the changes of a name commit in the order of their numbers.
CREATE FUNCTION lockkeeper.lock_slots(slots integer[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    slot integer;
    ignored text;
BEGIN
    FOREACH slot IN ARRAY slots LOOP
        ignored := pg_advisory_xact_lock('lockkeeper.counter'::regclass::integer, slot);
    END LOOP;
END $$;

-- Takes the next numbers in locked slots: one, or a block of tokens for each of `turns` callers. Blocks are small while
-- the numbers lead the clock by 100 ms, so that tokens also rise on a standby that has missed them.
CREATE FUNCTION lockkeeper.advance(slots integer[], turns integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now_us bigint := date_part('epoch', clock_timestamp()) * 1000000;
    span bigint := CASE turns WHEN 0 THEN 1 ELSE 1024 END;
    small_span bigint := greatest(16 * turns, 1);
    updated integer;
BEGIN
    UPDATE lockkeeper.counter SET first = greatest(last + 1, now_us),
        last = greatest(last, now_us - 1) + CASE WHEN last - now_us > 100000 THEN small_span ELSE span END
    WHERE slot = ANY (slots);
    GET DIAGNOSTICS updated = ROW_COUNT;
    IF updated < cardinality(slots) THEN
        INSERT INTO lockkeeper.counter SELECT unnest(slots), now_us, now_us + span - 1 ON CONFLICT DO NOTHING;
    END IF;
END $$;

CREATE FUNCTION lockkeeper.head(name text, is_shared boolean, count integer) RETURNS SETOF lockkeeper.entry
LANGUAGE sql STABLE AS $$
    SELECT * FROM lockkeeper.entry e WHERE e.name = $1 AND e.is_shared = $2 ORDER BY e.position LIMIT $3
$$;

-- The entry that holds a mutex, a job lock or an election.
CREATE FUNCTION lockkeeper.exclusive_holder(name text) RETURNS SETOF lockkeeper.entry LANGUAGE sql STABLE AS $$
    SELECT * FROM lockkeeper.head($1, false, 1) e
    WHERE e.role IN ('mutex', 'job', 'candidate')
        AND coalesce((SELECT s.position > e.position FROM lockkeeper.head($1, true, 1) s), true)
$$;

-- Milliseconds, rounded up. Zero for a time in the past, and for NULL.
CREATE FUNCTION lockkeeper.ms_until(moment timestamptz) RETURNS bigint LANGUAGE sql STABLE
RETURN greatest(0, ceil(1000 * date_part('epoch', moment - statement_timestamp())));

CREATE FUNCTION lockkeeper.session_ms_left(session_id bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    until timestamptz;
BEGIN
    SELECT expires_at INTO until FROM lockkeeper.session WHERE id = session_id;
    RETURN lockkeeper.ms_until(until);
END $$;

-- An entry as clients read it. The time left is NULL in the reader's own session.
CREATE FUNCTION lockkeeper.describe(e lockkeeper.entry, reader bigint) RETURNS json LANGUAGE sql STABLE AS $$
    SELECT json_build_array(e.session, e.id, e.owner, e.role, e.position, e.token, e.tokens, e.text, CASE
        WHEN e.role = 'cooldown' THEN lockkeeper.ms_until(e.cooldown_until)
        WHEN e.session IS DISTINCT FROM reader THEN lockkeeper.session_ms_left(e.session)
    END)
$$;

-- The entries of the owners. Of the shared entries, and of the others, also the first three and the last ahead of each
-- of the owners'. Some may appear twice.
CREATE FUNCTION lockkeeper.excerpt(wanted text, reader bigint, owners text[]) RETURNS lockkeeper.entry[]
LANGUAGE plpgsql STABLE AS $$
DECLARE
    own lockkeeper.entry[] := ARRAY(
        SELECT e FROM unnest(owners) one_owner,
            LATERAL (SELECT e FROM lockkeeper.entry e WHERE session = reader AND owner = one_owner OFFSET 0) owned
        WHERE (e).name = wanted
    );
    entries lockkeeper.entry[] := own;
    first lockkeeper.entry[];
    one lockkeeper.entry;
    shared boolean;
BEGIN
    FOREACH shared IN ARRAY '{false, true}'::boolean[] LOOP
        first := ARRAY(SELECT e FROM lockkeeper.head(wanted, shared, 3) e);
        entries := entries || first;
        CONTINUE WHEN cardinality(first) < 3;
        FOREACH one IN ARRAY own LOOP
            entries := entries || ARRAY(
                SELECT e FROM lockkeeper.entry e WHERE name = wanted AND is_shared = shared AND position < one.position
                ORDER BY position DESC LIMIT 1
            );
        END LOOP;
    END LOOP;
    RETURN entries;
END $$;

-- The revision, the record and the entries of each name, at one instant. With `owners`, a long queue without a record
-- yields an excerpt.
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
            ARRAY(SELECT e FROM lockkeeper.entry e WHERE name = r.name LIMIT 17) AS entries
        FROM jsonb_to_recordset(reads) AS r (name text, owners text[])
    LOOP
        IF cardinality(queue.entries) = 17 THEN
            IF queue.owners IS NULL OR queue.stored IS NOT NULL THEN
                queue.entries := ARRAY(SELECT e FROM lockkeeper.entry e WHERE name = queue.name);
            ELSE
                queue.entries := lockkeeper.excerpt(queue.name, reader, queue.owners);
            END IF;
        END IF;
        described := '{}';
        FOREACH one IN ARRAY queue.entries LOOP
            described := array_append(described, lockkeeper.describe(one, reader));
        END LOOP;
        snapshots := array_append(snapshots, json_build_array(queue.revision, queue.stored, described));
    END LOOP;
    RETURN snapshots;
END $$;

-- The messages for the sessions that may go on after a change. The payload is the name. If it is a grant, the entry's
-- id and owner follow, each on a line of its own.
CREATE FUNCTION lockkeeper.messages(change lockkeeper.change) RETURNS lockkeeper.message[] LANGUAGE plpgsql AS $$
DECLARE
    next record;
BEGIN
    SELECT session, id, owner, position INTO next FROM lockkeeper.exclusive_holder(change.name);
    IF FOUND THEN
        RETURN CASE WHEN next.position > change.position
            THEN ARRAY[(next.session, concat_ws(E'\n', change.name, next.id, next.owner))::lockkeeper.message] END;
    END IF;
    -- The others find out by polling.
    RETURN ARRAY(
        SELECT (session, change.name)::lockkeeper.message FROM (
            SELECT session FROM lockkeeper.head(change.name, false, 64) WHERE role IN ('applicant', 'participant')
            UNION SELECT session FROM lockkeeper.head(change.name, false, 1) WHERE role = 'writer'
            UNION SELECT session FROM lockkeeper.head(change.name, true, 64) WHERE change.role = 'writer'
        ) waiting
    );
END $$;

-- Performs the transactions of several calls. Each call is applied or refused by itself. Only the first call that writes
-- a name may have conditions on it, apart from `if_empty`. Replies with the refused calls and the removed entries.
CREATE FUNCTION lockkeeper.transact(batch lockkeeper.batch, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    me bigint := batch.session;
    settled bigint;
    slots integer[] := lockkeeper.slots(batch.locks);
    refused integer[] := '{}';
    deleted record;
    removed json[];
    written text[];
    change lockkeeper.change;
    changes lockkeeper.change[] := '{}';
    ignored text;
BEGIN
    IF batch.generation IS NOT NULL THEN
        -- `settle` and `purge` need this lock, so they miss no commit.
        ignored := pg_advisory_xact_lock_shared(me);
        SELECT generation INTO settled FROM lockkeeper.session WHERE id = me AND expires_at > clock_timestamp();
        IF NOT FOUND OR settled > batch.generation THEN
            result.reply := CASE WHEN FOUND THEN '"settled"'::json ELSE lockkeeper.gone(me) END;
            RETURN;
        END IF;
    END IF;
    ignored := lockkeeper.lock_slots(slots);
    IF batch.conditions <> '[]' THEN
        refused := ARRAY(
            SELECT c.call FROM jsonb_to_recordset(batch.conditions)
                AS c (call integer, name text, if_empty boolean, version bigint, session bigint, owner text, id bigint)
            WHERE (c.if_empty AND (SELECT true FROM lockkeeper.entry WHERE name = c.name LIMIT 1))
                OR c.version <> coalesce((SELECT version FROM lockkeeper.record WHERE name = c.name), 0)
                OR (c.id IS NOT NULL AND (
                    SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (c.session, c.owner, c.id)
                ) IS NULL)
        );
        IF refused <> '{}' THEN
            slots := lockkeeper.slots(ARRAY(
                SELECT name FROM jsonb_to_recordset(batch.removals || batch.additions || batch.records)
                    AS (call integer, name text) WHERE call <> ALL (refused)
            ));
        END IF;
    END IF;
    IF slots <> '{}' THEN
        ignored := lockkeeper.advance(slots, batch.turns);
    END IF;

    IF batch.removals <> '[]' THEN
        FOR deleted IN
            DELETE FROM lockkeeper.entry e WHERE ctid = ANY (ARRAY(
                SELECT (SELECT ctid FROM lockkeeper.entry WHERE (session, owner, id) = (r.session, r.owner, r.id))
                FROM jsonb_to_recordset(batch.removals) AS r (call integer, session bigint, owner text, id bigint)
                WHERE r.call <> ALL (refused)
            ))
            RETURNING session, id, owner, name, position, role,
                (SELECT true FROM lockkeeper.entry WHERE name = e.name AND ctid <> e.ctid LIMIT 1) AS has_others
        LOOP
            removed := array_append(removed, json_build_array(deleted.session, deleted.id, deleted.owner));
            IF deleted.has_others THEN
                changes := array_append(changes, (deleted.name, deleted.position, deleted.role)::lockkeeper.change);
            END IF;
        END LOOP;
    END IF;
    IF batch.additions <> '[]' THEN
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, text, position, token, tokens)
        SELECT me, a.id, a.owner, a.name, a.role, a.role IN ('reader', 'permit'), a.text,
            coalesce(a.position, block.first),
            CASE WHEN a.role IN ('mutex', 'job', 'candidate') THEN block.first END, block.size
        FROM jsonb_to_recordset(batch.additions)
            AS a (call integer, turn integer, id bigint, owner text, name text, role text, text text, position bigint),
        LATERAL (
            SELECT first + a.turn * ((last - first + 1) / batch.turns), (last - first + 1) / batch.turns
            FROM lockkeeper.counter WHERE slot = lockkeeper.slot(a.name) OFFSET 0
        ) block (first, size)
        WHERE a.call <> ALL (refused);
        result.needs_flush := FOUND;
    END IF;
    IF batch.records <> '[]' THEN
        written := ARRAY(
            SELECT name FROM jsonb_to_recordset(batch.records) AS (call integer, name text) WHERE call <> ALL (refused)
        );
        DELETE FROM lockkeeper.record WHERE name = ANY (written);
        INSERT INTO lockkeeper.record
        SELECT r.name, (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(r.name)), r.text,
            CASE WHEN r.is_ephemeral THEN me END
        FROM jsonb_to_recordset(batch.records) AS r (call integer, name text, text text, is_ephemeral boolean)
        WHERE r.call <> ALL (refused) AND r.text IS NOT NULL;
        changes := changes || ARRAY(SELECT (name, 0, NULL)::lockkeeper.change FROM unnest(written) name);
    END IF;
    FOREACH change IN ARRAY changes LOOP
        result.messages := result.messages || lockkeeper.messages(change);
    END LOOP;

    result.needs_flush := result.needs_flush OR batch.must_flush;
    -- Readers act on a record, and on the removal of another session's entry, so those are invisible until flushed.
    IF batch.is_durable AND slots <> '{}' THEN
        ignored := lockkeeper.flush_at_commit();
        result.needs_flush := false;
    END IF;
    result.reply := json_build_array(refused, removed);
    result.reads := nullif(batch.reads, '[]');
END $$;
