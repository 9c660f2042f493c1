-- The steps that a keeper can request through `perform_v1`, and their helpers. They rely on the settings of `enter`.

-- Returns the expired sessions among the few that follow `me` in the order of ids, wrapping around at the end. Each
-- heartbeat calls this. So the keepers share the search for expired sessions, and only a few of them find the same one.
CREATE FUNCTION lockkeeper.expired_after(me bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT id FROM (
            (SELECT * FROM lockkeeper.session WHERE id > me ORDER BY id LIMIT lockkeeper.checked_sessions())
            UNION ALL (SELECT * FROM lockkeeper.session WHERE id < me ORDER BY id LIMIT lockkeeper.checked_sessions())
            LIMIT lockkeeper.checked_sessions()
        ) next WHERE expires_at <= statement_timestamp()
    ));
END $$;

-- Creates a session. The reply is that of `expired_after`.
CREATE FUNCTION lockkeeper.open_session(me bigint, its_timeout interval) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    opening_slots CONSTANT integer := 4;
BEGIN
    LOCK lockkeeper.counter IN ROW EXCLUSIVE MODE;

    -- The advisory lock in `enter` does not limit new processes, because each has its own random numbers. So opening a
    -- session also locks one of a few negative slots. If the standby is down, only that many such requests wait for it,
    -- and the others fail after the lock timeout.
    BEGIN
        PERFORM lockkeeper.lock_slot(-1 - (me % opening_slots)::integer);
    EXCEPTION WHEN lock_not_available THEN
        RAISE 'other clients still wait for the disk or the synchronous standby' USING ERRCODE = 'LK002';
    END;

    PERFORM lockkeeper.flush_at_commit();
    INSERT INTO lockkeeper.session (id, timeout, expires_at) VALUES (me, its_timeout, clock_timestamp() + its_timeout);
    RETURN lockkeeper.expired_after(me);
END $$;

-- Extends a session. `confirmed` is the number of the latest heartbeat whose reply the client has received.
CREATE FUNCTION lockkeeper.heartbeat(me bigint, number bigint, confirmed bigint) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    reply json;
BEGIN
    PERFORM lockkeeper.flush_at_commit();
    UPDATE lockkeeper.session SET expires_at = greatest(expires_at, clock_timestamp() + timeout),
        heartbeat = greatest(heartbeat, number),
        restored_at = CASE WHEN heartbeat < confirmed THEN number ELSE restored_at END
    WHERE id = me AND expires_at > clock_timestamp()
    RETURNING json_build_array(restored_at, lockkeeper.expired_after(me)) INTO reply;
    RETURN coalesce(reply, lockkeeper.gone(me));
END $$;

-- Raises the generation of a session, so that its earlier commits are refused.
CREATE FUNCTION lockkeeper.settle(me bigint, new_generation bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockkeeper.flush_at_commit();
    UPDATE lockkeeper.session SET generation = greatest(generation, new_generation)
    WHERE id = me AND expires_at > clock_timestamp();
    RETURN CASE WHEN NOT FOUND THEN lockkeeper.gone(me) END;
END $$;

-- Deletes a batch of the entries and records of an expired session, and its row once nothing else is left. The reply is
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
    PERFORM FROM lockkeeper.session
    WHERE id = ended AND id <> lockkeeper.no_session() AND expires_at = lockkeeper.expired_mark()
    FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    entries := ARRAY(SELECT e FROM lockkeeper.entry e WHERE session = ended LIMIT lockkeeper.purge_batch());
    records := ARRAY(SELECT name FROM lockkeeper.record WHERE session = ended LIMIT lockkeeper.purge_batch());
    PERFORM lockkeeper.advance(slot, turns => 0)
    FROM unnest(lockkeeper.slots(ARRAY(SELECT name FROM unnest(entries)) || records)) slot;

    FOREACH one IN ARRAY entries LOOP
        result.messages := result.messages || lockkeeper.delete_entry(ended, one.owner, one.id);
    END LOOP;
    DELETE FROM lockkeeper.record WHERE name = ANY (records) AND session = ended;

    IF greatest(cardinality(entries), cardinality(records)) < lockkeeper.purge_batch() THEN
        DELETE FROM lockkeeper.session WHERE id = ended;
    ELSE
        result.reply := 'false';
    END IF;
END $$;

-- The indices of the listed entries that do not exist, counted from 1.
CREATE FUNCTION lockkeeper.missing(entries jsonb) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT ordinality
    FROM ROWS FROM (jsonb_to_recordset(entries) AS (session bigint, owner text, id bigint)) WITH ORDINALITY w
    WHERE (SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (w.session, w.owner, w.id)) IS NULL
$$;

-- Reports which of the entries are gone, and flushes so that a crash cannot bring them back.
CREATE FUNCTION lockkeeper.confirm_missing(entries jsonb, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
BEGIN
    result.needs_flush := true;
    result.reply := to_json(ARRAY(SELECT * FROM lockkeeper.missing(entries)));
END $$;

-- Reports the revision and the holder of each of the `names`, and which of the `entries` are gone.
--
-- The keeper watches the names in `observed` without having an entry there. So its `channel` is added to the
-- `observers` of their first entries.
CREATE FUNCTION lockkeeper.poll(names jsonb, entries jsonb, observed jsonb, channel integer) RETURNS json
LANGUAGE plpgsql AS $$
BEGIN
    IF observed <> '[]' AND NOT current_setting('transaction_read_only')::boolean THEN
        UPDATE lockkeeper.entry SET observers = observers || channel
        WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM lockkeeper.entry WHERE ctid = ANY (ARRAY(
                SELECT (SELECT ctid FROM lockkeeper.entry WHERE name = wanted ORDER BY is_shared, position LIMIT 1)
                FROM jsonb_array_elements_text(observed) wanted
            )) AND (cardinality(observers) >= lockkeeper.max_notified() OR channel = ANY (observers)) IS NOT TRUE
            FOR UPDATE SKIP LOCKED
        ));
    END IF;

    -- This is a single statement, so that the holders and the missing entries are read at the same instant.
    RETURN json_build_array(
        ARRAY(
            SELECT json_build_array(
                (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(wanted)),
                (SELECT json_build_array(session, id) FROM lockkeeper.exclusive_holder(wanted))
            ) FROM jsonb_array_elements_text(names) wanted
        ),
        ARRAY(SELECT * FROM lockkeeper.missing(entries))
    );
END $$;

-- Stores the mark of a job.
CREATE FUNCTION lockkeeper.add_mark(its_name text, start bigint, ttl interval, OUT result lockkeeper.outcome)
LANGUAGE plpgsql AS $$
BEGIN
    -- The slot's next number and the name make the key unique.
    INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, position, expires_at)
    VALUES (lockkeeper.no_session(), (lockkeeper.advance(lockkeeper.slot(its_name), turns => 0)).first,
        its_name, its_name, 'mark', false, start, clock_timestamp() + ttl);
    result.needs_flush := true;
END $$;

-- A page of the session's entries, each with its name.
CREATE FUNCTION lockkeeper.list_entries(me bigint, after_owner text, after_id bigint, max_rows integer) RETURNS json
LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT json_build_array(name, lockkeeper.describe(e, me)) FROM lockkeeper.entry e
        WHERE session = me AND (owner, id) > (after_owner, after_id)
        ORDER BY owner, id LIMIT max_rows
    ));
END $$;

-- A page of names. Each appears once for every row that it has.
CREATE FUNCTION lockkeeper.list_names(from_name text, to_name text, max_rows integer) RETURNS json
LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        (SELECT name FROM lockkeeper.entry WHERE name >= from_name AND name < to_name ORDER BY name LIMIT max_rows)
        UNION ALL
        (SELECT name FROM lockkeeper.record WHERE name >= from_name AND name < to_name ORDER BY name LIMIT max_rows)
        ORDER BY name LIMIT max_rows
    ));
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
