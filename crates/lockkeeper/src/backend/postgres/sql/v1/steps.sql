-- The steps that a keeper can request through `perform_v1`, and their helpers. They rely on the settings of `enter`.

-- Returns the expired sessions among the eight that follow `me` in the order of ids, wrapping around at the end. Each
-- heartbeat calls this. So the keepers share the search for expired sessions, and only a few of them find the same one.
CREATE FUNCTION lockkeeper.expired_after(me bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT id FROM (
            (SELECT * FROM lockkeeper.session WHERE id > me ORDER BY id LIMIT 8)
            UNION ALL (SELECT * FROM lockkeeper.session WHERE id < me ORDER BY id LIMIT 8) LIMIT 8
        ) next WHERE expires_at <= statement_timestamp()
    ));
END $$;

-- Deletes up to 100 entries and 100 records of an expired session, and its row once nothing else is left. The reply is
-- false if the client must call again.
--
-- The client must first have seen `expire` succeed with its flush. Otherwise the session may still be alive on a new
-- primary.
CREATE FUNCTION lockkeeper.purge(ended bigint, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    entries lockkeeper.entry[];
    one lockkeeper.entry;
    records text[];
BEGIN
    result.reply := 'true';
    -- Several keepers may try to purge the session at once. One is enough, so the others skip the locked row and stop.
    PERFORM FROM lockkeeper.session WHERE id = ended AND id <> 0 AND expires_at = 'epoch' FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    entries := ARRAY(SELECT e FROM lockkeeper.entry e WHERE session = ended LIMIT 100);
    records := ARRAY(SELECT name FROM lockkeeper.record WHERE session = ended LIMIT 100);
    PERFORM lockkeeper.advance(slot, 0)
    FROM unnest(lockkeeper.slots(ARRAY(SELECT name FROM unnest(entries)) || records)) slot;
    FOREACH one IN ARRAY entries LOOP
        result.messages := result.messages || lockkeeper.delete_entry(ended, one.owner, one.id);
    END LOOP;
    DELETE FROM lockkeeper.record WHERE name = ANY (records) AND session = ended;
    IF greatest(cardinality(entries), cardinality(records)) < 100 THEN
        DELETE FROM lockkeeper.session WHERE id = ended;
    ELSE
        result.reply := 'false';
    END IF;
END $$;

-- The indices of the listed entries that do not exist, counted from 1.
CREATE FUNCTION lockkeeper.missing(entries jsonb) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT ordinality FROM ROWS FROM (jsonb_to_recordset($1) AS (session bigint, owner text, id bigint)) WITH ORDINALITY w
    WHERE (SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (w.session, w.owner, w.id)) IS NULL
$$;

-- Runs one step for the session `me`:
--
-- - `transact` changes and reads names.
-- - `poll` reports the revision and the holder of watched names, and which watched entries are gone.
-- - `missing` reports which of some entries are gone, and flushes so that a crash cannot bring them back.
-- - `open` creates the session, and `heartbeat` extends it.
-- - `settle` raises its generation, so that its earlier commits are refused.
-- - `expire` marks it as expired, and `purge` then deletes it. For these two, `me` may be another keeper's session.
-- - `add_mark` stores the mark of a job.
-- - `entries` returns a page of the session's entries, and `list` a page of names.
CREATE FUNCTION lockkeeper.step(me bigint, step text, request jsonb, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
BEGIN
    CASE step
    WHEN 'transact' THEN
        result := lockkeeper.transact(jsonb_populate_record(NULL::lockkeeper.batch, request));
    WHEN 'poll' THEN
        -- For each name that the keeper watches without an entry, add its channel to the `observers` of the first
        -- entry.
        IF request->'observed' <> '[]' AND NOT current_setting('transaction_read_only')::boolean THEN
            UPDATE lockkeeper.entry SET observers = observers || (request->>'channel')::integer
            WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM lockkeeper.entry WHERE ctid = ANY (ARRAY(
                    SELECT (SELECT ctid FROM lockkeeper.entry WHERE name = wanted ORDER BY is_shared, position LIMIT 1)
                    FROM jsonb_array_elements_text(request->'observed') wanted
                )) AND (cardinality(observers) >= 64 OR (request->>'channel')::integer = ANY (observers)) IS NOT TRUE
                FOR UPDATE SKIP LOCKED
            ));
        END IF;
        -- This is a single statement, so that the holders and the missing entries are read at the same instant.
        SELECT json_build_array(
            ARRAY(
                SELECT json_build_array(
                    (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(wanted)),
                    (SELECT json_build_array(session, id) FROM lockkeeper.exclusive_holder(wanted))
                ) FROM jsonb_array_elements_text(request->'names') wanted
            ),
            ARRAY(SELECT * FROM lockkeeper.missing(request->'entries'))
        ) INTO result.reply;
    WHEN 'missing' THEN
        result.needs_flush := true;
        result.reply := to_json(ARRAY(SELECT * FROM lockkeeper.missing(request->'entries')));
    WHEN 'open' THEN
        LOCK lockkeeper.counter IN ROW EXCLUSIVE MODE;
        -- The advisory lock in `enter` does not limit new processes, because each has its own random numbers. So
        -- opening a session also locks one of four special slots. If the standby is down, at most four such requests
        -- wait for it, and the others fail after the lock timeout.
        BEGIN
            PERFORM lockkeeper.lock_slot(-1 - (me % 4)::integer);
        EXCEPTION WHEN lock_not_available THEN
            RAISE 'other clients still wait for the disk or the synchronous standby' USING ERRCODE = 'LK002';
        END;
        PERFORM lockkeeper.flush_at_commit();
        INSERT INTO lockkeeper.session
        SELECT me, ms * interval '1 ms', clock_timestamp() + ms * interval '1 ms'
        FROM jsonb_to_record(request) AS (ms bigint);
        result.reply := lockkeeper.expired_after(me);
    WHEN 'heartbeat' THEN
        PERFORM lockkeeper.flush_at_commit();
        UPDATE lockkeeper.session SET expires_at = greatest(expires_at, clock_timestamp() + timeout),
            heartbeat = greatest(heartbeat, sent.number),
            restored_at = CASE WHEN heartbeat < sent.confirmed THEN sent.number ELSE restored_at END
        FROM jsonb_to_record(request) AS sent (number bigint, confirmed bigint)
        WHERE id = me AND expires_at > clock_timestamp()
        RETURNING json_build_array(restored_at, lockkeeper.expired_after(me)) INTO result.reply;
        result.reply := coalesce(result.reply, lockkeeper.gone(me));
    WHEN 'settle' THEN
        PERFORM lockkeeper.flush_at_commit();
        UPDATE lockkeeper.session SET generation = greatest(generation, (request->>'generation')::bigint)
        WHERE id = me AND expires_at > clock_timestamp();
        result.reply := CASE WHEN NOT FOUND THEN lockkeeper.gone(me) END;
    WHEN 'expire' THEN
        result.reply := to_json(lockkeeper.expire(me, (request->>'is_closing')::boolean));
    WHEN 'purge' THEN
        result := lockkeeper.purge(me);
    WHEN 'add_mark' THEN
        -- The slot's next number and the name make the key unique.
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, position, expires_at)
        SELECT 0, (lockkeeper.advance(lockkeeper.slot(name), 0))[1], name, name, 'mark', false, start,
            clock_timestamp() + ms * interval '1 ms'
        FROM jsonb_to_record(request) AS (name text, start bigint, ms bigint);
        result.needs_flush := true;
    WHEN 'entries' THEN
        result.reply := to_json(ARRAY(
            SELECT json_build_array(name, lockkeeper.describe(e, me)) FROM lockkeeper.entry e
            WHERE session = me AND (owner, id) > (request->>'owner', (request->>'id')::bigint)
            ORDER BY owner, id LIMIT (request->>'limit')::integer
        ));
    WHEN 'list' THEN
        result.reply := to_json(ARRAY(
            (SELECT name FROM lockkeeper.entry WHERE name >= request->>'from' AND name < request->>'to'
                ORDER BY name LIMIT (request->>'limit')::integer)
            UNION ALL
            (SELECT name FROM lockkeeper.record WHERE name >= request->>'from' AND name < request->>'to'
                ORDER BY name LIMIT (request->>'limit')::integer)
            ORDER BY name LIMIT (request->>'limit')::integer
        ));
    END CASE;
END $$;

-- Sends notifications. It runs in a transaction of its own, which never flushes, because NOTIFY holds a server-wide
-- lock until its commit has ended.
--
-- Another application may hold that lock while it waits for the standby. The advisory lock on `route` then lets only
-- one such request wait. The others drop their messages, and the waiters find out by polling.
CREATE FUNCTION lockkeeper.send(route bigint, messages lockkeeper.message[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    ignored text := set_config('synchronous_commit', 'off', true) || set_config('lock_timeout', '0', true);
    message lockkeeper.message;
BEGIN
    IF route IS NULL OR pg_try_advisory_xact_lock(route) THEN
        FOREACH message IN ARRAY messages LOOP
            ignored := pg_notify('lockkeeper_' || message.channel, message.payload);
        END LOOP;
    END IF;
END $$;
