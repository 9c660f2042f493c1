-- Reading and changing the queues. Each lookup is a subquery of its own, because the tables look empty to the planner.

CREATE TYPE lockkeeper.change AS (call integer, name text, position bigint, role text);

-- The result of a step. `changes` may let waiters go on.
CREATE TYPE lockkeeper.outcome AS (reply json, changes lockkeeper.change[], needs_snapshots boolean, needs_flush boolean);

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

-- Locks the slots in ascending order, so that the changes of a name commit in the order of their numbers.
CREATE FUNCTION lockkeeper.lock_slots(names text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock('lockkeeper.counter'::regclass::integer, slot)
    FROM unnest(ARRAY(SELECT DISTINCT lockkeeper.slot(name) FROM unnest(names) name ORDER BY 1)) slot;
END $$;

-- Takes the next numbers in locked slots: one, or a block of tokens for each of `turns` callers. Blocks are small while
-- the numbers lead the clock by 100 ms, so that tokens also rise on a standby that has missed them.
CREATE FUNCTION lockkeeper.advance(names text[], turns integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now_us bigint := extract(epoch FROM clock_timestamp()) * 1000000;
    span bigint := CASE turns WHEN 0 THEN 1 ELSE 1024 END;
BEGIN
    INSERT INTO lockkeeper.counter AS c
    SELECT DISTINCT lockkeeper.slot(name), now_us, now_us + span - 1 FROM unnest(names) name
    ON CONFLICT (slot) DO UPDATE SET
        first = greatest(c.last + 1, now_us),
        last = greatest(c.last + 1, now_us) - 1
            + CASE WHEN c.last > now_us + 100000 THEN least(span, 16 * greatest(turns, 1)) ELSE span END;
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
BEGIN
    RETURN lockkeeper.ms_until((SELECT expires_at FROM lockkeeper.session WHERE id = session_id));
END $$;

-- An entry as clients read it. The time left is NULL in the reader's own session.
CREATE FUNCTION lockkeeper.describe(e lockkeeper.entry, reader bigint) RETURNS json LANGUAGE sql STABLE AS $$
    SELECT json_build_array(e.session, e.id, e.owner, e.role, e.position, e.token, e.tokens, e.text, CASE
        WHEN e.role = 'cooldown' THEN lockkeeper.ms_until(e.cooldown_until)
        WHEN e.session IS DISTINCT FROM reader THEN lockkeeper.session_ms_left(e.session)
    END)
$$;

-- All entries of a name if `owners` is NULL. Otherwise those of the owners, and of the shared and the other entries the
-- first three and the last ahead of the owners'.
CREATE FUNCTION lockkeeper.long_queue(wanted text, reader bigint, owners text[]) RETURNS json
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF owners IS NULL THEN
        RETURN (SELECT json_agg(lockkeeper.describe(e, reader)) FROM lockkeeper.entry e WHERE e.name = wanted);
    END IF;
    RETURN (
        WITH own AS (
            SELECT e.* FROM unnest(owners) one,
                LATERAL (SELECT * FROM lockkeeper.entry WHERE session = reader AND owner = one OFFSET 0) e
            WHERE e.name = wanted
        ), class (is_shared) AS (VALUES (true), (false))
        SELECT json_agg(lockkeeper.describe(e::lockkeeper.entry, reader)) FROM (
            SELECT * FROM own
            UNION SELECT h.* FROM class, lockkeeper.head(wanted, class.is_shared, 3) h
            UNION SELECT ahead.* FROM own, class, LATERAL (
                SELECT * FROM lockkeeper.entry
                WHERE name = wanted AND is_shared = class.is_shared AND position < own.position
                ORDER BY position DESC LIMIT 1
            ) ahead
        ) e
    );
END $$;

-- The revision, the record and the entries of each name, at one instant.
CREATE FUNCTION lockkeeper.snapshots(reads jsonb, reader bigint) RETURNS json LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT json_agg(json_build_array(
            (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(r.name)),
            stored.record,
            CASE WHEN short.count <= 16 THEN short.entries
                ELSE lockkeeper.long_queue(r.name, reader, CASE WHEN stored.record IS NULL THEN r.owners END) END
        ) ORDER BY r.ordinality)
        FROM ROWS FROM (jsonb_to_recordset(reads) AS (name text, owners text[])) WITH ORDINALITY r
        LEFT JOIN LATERAL (
            SELECT json_build_array(version, text) FROM lockkeeper.record WHERE name = r.name LIMIT 1
        ) stored (record) ON true,
        LATERAL (
            SELECT count(*), json_agg(description) FROM (
                SELECT lockkeeper.describe(e, reader) FROM lockkeeper.entry e WHERE e.name = r.name LIMIT 17
            ) some_entries (description)
        ) short (count, entries)
    );
END $$;

-- Notifies the sessions that may go on after a change. The message is the name. If it is a grant, the entry's id and
-- owner follow, each on a line of its own.
CREATE FUNCTION lockkeeper.wake(change lockkeeper.change) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    next lockkeeper.entry;
BEGIN
    SELECT * INTO next FROM lockkeeper.exclusive_holder(change.name);
    IF FOUND THEN
        IF next.position > change.position THEN
            PERFORM pg_notify('lockkeeper_' || next.session, concat_ws(E'\n', next.name, next.id, next.owner));
        END IF;
        RETURN;
    END IF;
    -- The others find out by polling.
    PERFORM pg_notify('lockkeeper_' || session, change.name) FROM (
        SELECT session FROM lockkeeper.head(change.name, false, 64) WHERE role IN ('applicant', 'participant')
        UNION SELECT session FROM lockkeeper.head(change.name, false, 1) WHERE role = 'writer'
        UNION SELECT session FROM lockkeeper.head(change.name, true, 64) WHERE change.role = 'writer'
    ) waiting;
END $$;

-- Performs the transactions of several calls. Each call is applied or refused by itself. Only the first
-- call that writes a name may have conditions on it, apart from `if_empty`.
CREATE FUNCTION lockkeeper.transact(request jsonb, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    me bigint := request->>'session';
    turns integer := request->>'turns';
    stored lockkeeper.session;
    refused integer[] := '{}';
    removed lockkeeper.change[] := '{}';
    written lockkeeper.change[] := '{}';
    changed text[];
    added text[] := '{}';
BEGIN
    IF request->>'generation' IS NOT NULL THEN
        -- `settle` and `purge` need this lock, so they miss no commit.
        PERFORM pg_advisory_xact_lock_shared(me);
        SELECT * INTO stored FROM lockkeeper.session WHERE id = me AND expires_at > clock_timestamp();
        IF NOT FOUND OR stored.generation > (request->>'generation')::bigint THEN
            result.reply := CASE WHEN FOUND THEN '"settled"'::json ELSE lockkeeper.gone(me) END;
            RETURN;
        END IF;
    END IF;
    IF request->'locks' <> '[]' THEN
        PERFORM lockkeeper.lock_slots(ARRAY(SELECT jsonb_array_elements_text(request->'locks')));
    END IF;

    IF request->'conditions' <> '[]' THEN
        refused := ARRAY(
            SELECT c.call FROM jsonb_to_recordset(request->'conditions')
                AS c (call integer, name text, if_empty boolean, version bigint, session bigint, owner text, id bigint)
            WHERE (c.if_empty AND (SELECT true FROM lockkeeper.entry WHERE name = c.name LIMIT 1))
                OR c.version <> coalesce((SELECT version FROM lockkeeper.record WHERE name = c.name), 0)
                OR (c.id IS NOT NULL AND (
                    SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (c.session, c.owner, c.id)
                ) IS NULL)
        );
    END IF;
    IF request->'removals' <> '[]' THEN
        WITH target AS MATERIALIZED (
            SELECT r.call,
                (SELECT ctid FROM lockkeeper.entry WHERE (session, owner, id) = (r.session, r.owner, r.id)) AS place
            FROM jsonb_to_recordset(request->'removals') AS r (call integer, session bigint, owner text, id bigint)
            WHERE r.call <> ALL (refused)
        ), deleted AS (
            DELETE FROM lockkeeper.entry e WHERE e.ctid = ANY (ARRAY(SELECT place FROM target))
            RETURNING (SELECT min(call) FROM target WHERE place = e.ctid), e.name, e.position, e.role
        )
        SELECT ARRAY(SELECT deleted::lockkeeper.change FROM deleted) INTO removed;
    END IF;
    IF request->'records' <> '[]' THEN
        written := ARRAY(
            SELECT (call, name, 0, NULL)::lockkeeper.change
            FROM jsonb_to_recordset(request->'records') AS (call integer, name text) WHERE call <> ALL (refused)
        );
    END IF;
    IF request->'additions' <> '[]' THEN
        added := ARRAY(
            SELECT name FROM jsonb_to_recordset(request->'additions') AS (call integer, name text)
            WHERE call <> ALL (refused)
        );
    END IF;
    result.changes := removed || written;
    changed := CASE WHEN result.changes = '{}' THEN added ELSE added || ARRAY(SELECT name FROM unnest(result.changes)) END;
    IF changed <> '{}' THEN
        PERFORM lockkeeper.advance(changed, turns);
    END IF;

    IF added <> '{}' THEN
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, text, position, token, tokens)
        SELECT me, a.id, a.owner, a.name, a.role, a.role IN ('reader', 'permit'), a.text,
            coalesce(a.position, block.first),
            CASE WHEN a.role IN ('mutex', 'job', 'candidate') THEN block.first END, block.size
        FROM jsonb_to_recordset(request->'additions')
            AS a (call integer, turn integer, id bigint, owner text, name text, role text, text text, position bigint),
        LATERAL (
            SELECT first + a.turn * ((last - first + 1) / turns), (last - first + 1) / turns
            FROM lockkeeper.counter WHERE slot = lockkeeper.slot(a.name) LIMIT 1
        ) block (first, size)
        WHERE a.call <> ALL (refused);
    END IF;
    IF written <> '{}' THEN
        DELETE FROM lockkeeper.record WHERE name = ANY (ARRAY(SELECT name FROM unnest(written)));
        INSERT INTO lockkeeper.record
        SELECT r.name, (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(r.name)), r.text,
            CASE WHEN r.is_ephemeral THEN me END
        FROM jsonb_to_recordset(request->'records') AS r (call integer, name text, text text, is_ephemeral boolean)
        WHERE r.call <> ALL (refused) AND r.text IS NOT NULL;
    END IF;

    -- Readers act on a record, and on the removal of another session's entry, so those are invisible until flushed.
    IF changed <> '{}' AND (request->>'is_durable')::boolean THEN
        PERFORM lockkeeper.flush_at_commit();
    ELSE
        result.needs_flush := added <> '{}' OR (request->>'must_flush')::boolean;
    END IF;
    result.reply := json_build_array(refused, CASE WHEN removed <> '{}' THEN ARRAY(SELECT call FROM unnest(removed)) END);
    result.needs_snapshots := request->'reads' <> '[]';
END $$;
