-- The steps of a keeper, and the one procedure that runs them.

-- The expired ones among the next sessions in the ring of ids. So each is found, and only by a few keepers.
CREATE FUNCTION lockkeeper.expired_after(me bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN to_json(ARRAY(
        SELECT id FROM (
            (SELECT * FROM lockkeeper.session WHERE id > me ORDER BY id LIMIT 8)
            UNION ALL (SELECT * FROM lockkeeper.session WHERE id < me ORDER BY id LIMIT 8) LIMIT 8
        ) next WHERE expires_at <= statement_timestamp()
    ));
END $$;

-- Deletes some of what belongs to an expired session, and at last its row. Replies whether to stop.
-- The caller must have seen `expire` flushed. Otherwise the session may live on at a new primary.
CREATE FUNCTION lockkeeper.purge(ended bigint, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    places tid[];
    names text[];
    records text[];
    slots integer[];
    changes lockkeeper.change[];
BEGIN
    -- Many keepers may find the session at once, and one is enough.
    IF NOT pg_try_advisory_xact_lock(ended) OR ended = 0 OR (SELECT expires_at > 'epoch' FROM lockkeeper.session WHERE id = ended) THEN
        result.reply := 'true';
        RETURN;
    END IF;
    SELECT array_agg(ctid), array_agg(name) INTO places, names
    FROM (SELECT ctid, name FROM lockkeeper.entry WHERE session = ended LIMIT 100) some_entries;
    records := ARRAY(SELECT name FROM lockkeeper.record WHERE session = ended LIMIT 100);
    slots := lockkeeper.slots(names || records);
    PERFORM lockkeeper.lock_slots(slots);
    WITH deleted AS (
        DELETE FROM lockkeeper.entry WHERE ctid = ANY (places) AND session + 0 = ended RETURNING name, position, role
    )
    SELECT array_agg(deleted::lockkeeper.change) INTO changes FROM deleted;
    DELETE FROM lockkeeper.record WHERE name = ANY (records) AND session = ended;
    PERFORM lockkeeper.advance(slots, 0);
    result.messages := ARRAY(SELECT message FROM unnest(changes) c, unnest(lockkeeper.messages(c)) message);
    result.reply := to_json(greatest(cardinality(names), cardinality(records)) < 100);
    IF result.reply::text = 'true' THEN
        DELETE FROM lockkeeper.session
        WHERE id = (SELECT id FROM lockkeeper.session WHERE id = ended FOR UPDATE SKIP LOCKED);
    END IF;
END $$;

CREATE FUNCTION lockkeeper.step(step text, request jsonb, OUT result lockkeeper.outcome) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    me bigint := request->>'session';
BEGIN
    CASE step
    WHEN 'transact' THEN
        result := lockkeeper.transact(jsonb_populate_record(NULL::lockkeeper.batch, request));
    WHEN 'poll' THEN
        -- One statement, so that a grant and a missing entry are of the same instant.
        SELECT json_build_array(
            ARRAY(
                SELECT json_build_array(
                    (SELECT last FROM lockkeeper.counter WHERE slot = lockkeeper.slot(wanted)),
                    (SELECT json_build_array(session, id) FROM lockkeeper.exclusive_holder(wanted))
                ) FROM jsonb_array_elements_text(request->'names') wanted
            ),
            ARRAY(
                SELECT json_build_array(w.session, w.id)
                FROM jsonb_to_recordset(request->'entries') AS w (session bigint, owner text, id bigint)
                WHERE (SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (w.session, w.owner, w.id)) IS NULL
            )
        ) INTO result.reply;
    WHEN 'open' THEN
        PERFORM lockkeeper.flush_at_commit();
        INSERT INTO lockkeeper.session
        SELECT me, ms * interval '1 ms', clock_timestamp() + ms * interval '1 ms'
        FROM jsonb_to_record(request) AS (ms bigint);
        result.reply := lockkeeper.expired_after(me);
    WHEN 'heartbeat' THEN
        PERFORM lockkeeper.flush_at_commit();
        UPDATE lockkeeper.session SET expires_at = greatest(expires_at, clock_timestamp() + timeout)
        WHERE id = me AND expires_at > clock_timestamp();
        result.reply := CASE WHEN FOUND THEN lockkeeper.expired_after(me) ELSE lockkeeper.gone(me) END;
    WHEN 'settle' THEN
        PERFORM pg_advisory_xact_lock(me), lockkeeper.flush_at_commit();
        UPDATE lockkeeper.session SET generation = greatest(generation, (request->>'generation')::bigint)
        WHERE id = me AND expires_at > clock_timestamp();
        result.reply := CASE WHEN NOT FOUND THEN lockkeeper.gone(me) END;
    WHEN 'expire' THEN
        result.reply := to_json(lockkeeper.expire(me, (request->>'is_own')::boolean));
    WHEN 'purge' THEN
        result := lockkeeper.purge(me);
    WHEN 'cool_down' THEN
        PERFORM lockkeeper.lock_slots(ARRAY[lockkeeper.slot(request->>'name')]);
        INSERT INTO lockkeeper.entry AS e (session, id, owner, name, role, is_shared, position, cooldown_until)
        SELECT 0, position, owner, name, 'cooldown', false, position,
            clock_timestamp() + (request->>'ms')::bigint * interval '1 ms'
        FROM lockkeeper.entry WHERE (session, owner, id) = (me, request->>'owner', (request->>'id')::bigint)
            -- The grant may have come from a deposed primary, which lacks the cooldown of the last run.
            AND position = (SELECT position FROM lockkeeper.head(request->>'name', false, 1))
        ON CONFLICT (session, owner, id) DO UPDATE SET cooldown_until = greatest(e.cooldown_until, excluded.cooldown_until);
        result.reply := to_json(FOUND);
        result.needs_flush := FOUND;
        PERFORM lockkeeper.advance(ARRAY[lockkeeper.slot(request->>'name')], 0);
    WHEN 'entries' THEN
        result.needs_flush := request->>'must_flush';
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
    WHEN 'probe' THEN
        PERFORM pg_notify('lockkeeper_' || me, '');
    END CASE;
END $$;

-- Reads and flushes after the slots are unlocked. Locking a row writes to the log, and a flush covers all log before it.
CREATE FUNCTION lockkeeper.finish(result lockkeeper.outcome, me bigint, lane bigint) RETURNS json LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan
-- The client takes a lock timeout as proof that nothing was committed.
SET lock_timeout = 0 AS $$
DECLARE
    ignored text;
BEGIN
    IF result.reads IS NOT NULL THEN
        result.reply := json_build_array(result.reply->0, result.reply->1, lockkeeper.snapshots(result.reads, me));
    END IF;
    IF result.needs_flush THEN
        ignored := concat(lockkeeper.flush_at_commit(), pg_try_advisory_xact_lock(lane));
        PERFORM FROM lockkeeper.session WHERE id = me FOR KEY SHARE;
        IF NOT FOUND THEN
            RETURN lockkeeper.gone(me);
        END IF;
    END IF;
    RETURN result.reply;
END $$;

-- Runs a step in up to three transactions: the change, the messages, and the rest. It commits by itself, so no lock
-- depends on the client's next packet, and it leaves no state on the connection.
--
-- A step that may flush has the random number of its client's `lane`. A backend that waits for the standby outlives its
-- connection, so retries would use up all connections if they could wait too.
CREATE PROCEDURE lockkeeper.perform(step text, request jsonb, lane bigint, INOUT reply text) LANGUAGE plpgsql AS $$
DECLARE
    me bigint := request->>'session';
    result lockkeeper.outcome;
    message lockkeeper.message;
    ignored text;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    IF NOT pg_try_advisory_xact_lock(lane) THEN
        RAISE 'an earlier request still waits for the disk or the synchronous standby' USING ERRCODE = 'LK002';
    END IF;
    ignored := set_config('synchronous_commit', 'off', true) || set_config('lock_timeout', '1500ms', true);
    result := lockkeeper.step(step, request);
    COMMIT AND CHAIN;

    -- NOTIFY holds a lock for the whole server until its commit ends, so that commit must not flush. Another
    -- application's may, and then only one backend of a client waits for it.
    IF result.messages <> '{}' THEN
        IF pg_try_advisory_xact_lock(coalesce(lane, -me)) IS NOT FALSE THEN
            ignored := set_config('synchronous_commit', 'off', true) || set_config('lock_timeout', '0', true);
            FOREACH message IN ARRAY result.messages LOOP
                ignored := pg_notify('lockkeeper_' || message.session, message.payload);
            END LOOP;
        END IF;
        COMMIT AND CHAIN;
    END IF;

    IF result.reads IS NOT NULL OR result.needs_flush THEN
        result.reply := lockkeeper.finish(result, me, lane);
        COMMIT;
    END IF;
    reply := coalesce(result.reply::text, 'null');
END $$;
