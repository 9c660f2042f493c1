-- What clients call. Each procedure runs up to three transactions: the change, the messages, and the rest. It commits by
-- itself, so no lock depends on the client's next packet, and it leaves no state on the connection.
--
-- A procedure that commits cannot have a SET clause, so each transaction starts with `enter`. Before that call, every
-- name needs its schema, types and operators included.

CREATE FUNCTION lockkeeper.is_isolated() RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting('transaction_isolation') <> 'read committed';

CREATE FUNCTION lockkeeper.refuse_lane() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'an earlier request still waits for the disk or the synchronous standby' USING ERRCODE = 'LK002';
END $$;

-- Fixes the search path and the plans until the transaction ends. It also turns row security into an error, because a
-- hidden entry would give two holders.
--
-- A request that may flush locks its lane, a random number of the client. A backend that waits for the standby outlives
-- its connection, so retries would use up all connections if they could wait too.
CREATE FUNCTION lockkeeper.enter(lane bigint) RETURNS text[] LANGUAGE sql
RETURN ARRAY[
    set_config('search_path', 'pg_catalog, pg_temp', true),
    set_config('row_security', 'off', true),
    set_config('enable_seqscan', 'off', true),
    set_config('enable_bitmapscan', 'off', true),
    set_config('jit', 'off', true),
    set_config('plan_cache_mode', 'force_generic_plan', true),
    set_config('synchronous_commit', 'off', true),
    set_config('lock_timeout', '1500ms', true),
    CASE WHEN NOT pg_try_advisory_xact_lock(lane) THEN lockkeeper.refuse_lane() END
];

-- Commits a change, which unlocks its slots. Then sends its messages, reads and flushes. After a read, the reply is an
-- object that also has the snapshots.
CREATE PROCEDURE lockkeeper.conclude(
    lane bigint, me bigint, messages lockkeeper.message[], reads jsonb, needs_flush boolean, INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    ignored pg_catalog.text;
BEGIN
    COMMIT AND CHAIN;
    IF pg_catalog.cardinality(messages) OPERATOR(pg_catalog.>) 0 THEN
        ignored := lockkeeper.send(coalesce(lane, me), messages);
        COMMIT AND CHAIN;
    END IF;
    IF reads IS NULL AND needs_flush IS NOT TRUE THEN
        RETURN;
    END IF;
    settings := lockkeeper.enter(NULL);
    IF reads IS NOT NULL THEN
        reply := json_build_object('reply', reply::json, 'snapshots', lockkeeper.snapshots(reads, me));
    END IF;
    IF needs_flush THEN
        ignored := concat(lockkeeper.flush_at_commit(), pg_try_advisory_xact_lock(lane));
        -- Locking a row writes to the log, and a flush covers all log before it.
        PERFORM FROM lockkeeper.session WHERE id = me FOR KEY SHARE;
        IF NOT FOUND THEN
            reply := lockkeeper.gone(me);
        END IF;
    END IF;
    COMMIT;
END $$;

CREATE PROCEDURE lockkeeper.perform_v1(
    lane bigint, me bigint, step text, request text, INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    result lockkeeper.outcome;
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    settings := lockkeeper.enter(lane);
    result := lockkeeper.step(me, step, request::jsonb);
    reply := result.reply;
    IF result.messages IS NOT NULL OR result.reads IS NOT NULL OR result.needs_flush THEN
        CALL lockkeeper.conclude(lane, me, result.messages, result.reads, result.needs_flush, reply);
    ELSE
        COMMIT;
    END IF;
END $$;

-- Adds an entry at the end of each name's queue, as `transact` would. The reply has two numbers for each: the first
-- token and the count if nothing else lies under the name; else 0, and whether the entry was added. Only those names are
-- read.
CREATE PROCEDURE lockkeeper.add_v1(
    lane bigint, me bigint, generation bigint, names text[], owners text[], ids bigint[], roles text[], texts text[],
    if_empty boolean[], INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    ignored pg_catalog.text;
    n pg_catalog.int4;
    block pg_catalog.int8[];
    is_alone pg_catalog.bool;
    has_added pg_catalog.bool;
    numbers pg_catalog.int8[];
    reads pg_catalog.jsonb[];
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    settings := lockkeeper.enter(lane);
    reply := lockkeeper.refusal(me, generation);
    IF reply IS NOT NULL THEN
        COMMIT;
        RETURN;
    END IF;
    FOREACH n IN ARRAY CASE cardinality(names) WHEN 1 THEN '{1}' ELSE lockkeeper.in_slot_order(names) END LOOP
        IF if_empty[n] THEN
            IF EXISTS (SELECT FROM lockkeeper.entry WHERE name = names[n]) THEN
                numbers[2 * n - 1 : 2 * n] := '{0, 0}';
                reads[n] := jsonb_build_object('name', names[n], 'owners', owners[n:n]);
                CONTINUE;
            END IF;
        END IF;
        block := lockkeeper.advance(lockkeeper.slot(names[n]), 1);
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, text, position, token, tokens)
        VALUES (me, ids[n], owners[n], names[n], roles[n], roles[n] = 'reader', texts[n], block[1],
            CASE WHEN roles[n] NOT IN ('reader', 'writer') THEN block[1] END, block[2])
        RETURNING true, NOT EXISTS (SELECT FROM lockkeeper.entry WHERE name = names[n])
            AND NOT EXISTS (SELECT FROM lockkeeper.record WHERE name = names[n]) INTO has_added, is_alone;
        IF NOT is_alone THEN
            block := '{0, 1}';
            reads[n] := jsonb_build_object('name', names[n], 'owners', owners[n:n]);
        END IF;
        numbers[2 * n - 1 : 2 * n] := block;
    END LOOP;
    reply := to_json(numbers);
    IF reads IS NULL AND cardinality(names) = 1 THEN
        -- No other caller wants the name, so its slot may stay locked during the flush. That saves a transaction.
        ignored := lockkeeper.flush_at_commit();
        COMMIT;
    ELSE
        CALL lockkeeper.conclude(lane, me, NULL, to_jsonb(array_remove(reads, NULL)), has_added, reply);
    END IF;
END $$;

-- Removes entries of the caller's own session, as `transact` would. Replies with those that it found, counted from 1.
-- It has the statements of `advance` and `delete_entry`, because calling those would add a tenth to its cost.
CREATE PROCEDURE lockkeeper.remove_v1(
    lane bigint, me bigint, names text[], owners text[], ids bigint[], INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    n pg_catalog.int4;
    advanced pg_catalog.text;
    deleted pg_catalog.record;
    messages lockkeeper.message[];
    removed pg_catalog.int4[];
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    settings := lockkeeper.enter(NULL);
    FOREACH n IN ARRAY CASE cardinality(names) WHEN 1 THEN '{1}' ELSE lockkeeper.in_slot_order(names) END LOOP
        IF names[n] IS DISTINCT FROM advanced THEN
            advanced := names[n];
            UPDATE lockkeeper.counter SET last = greatest(last + 1, lockkeeper.now_us())
            WHERE slot = lockkeeper.slot(advanced);
            IF NOT FOUND THEN
                PERFORM lockkeeper.advance(lockkeeper.slot(advanced), 0);
            END IF;
        END IF;
        DELETE FROM lockkeeper.entry e WHERE (session, owner, id) = (me, owners[n], ids[n])
        RETURNING position, role, observers, observers IS NOT NULL
            OR EXISTS (SELECT FROM lockkeeper.entry WHERE name = advanced AND ctid <> e.ctid) AS is_awaited
        INTO deleted;
        CONTINUE WHEN NOT FOUND;
        removed := removed || n;
        IF deleted.is_awaited THEN
            messages := messages || lockkeeper.wake(advanced, deleted.position, deleted.role, deleted.observers);
        END IF;
    END LOOP;
    reply := coalesce(to_json(removed), '[]');
    IF messages IS NULL THEN
        COMMIT;
    ELSE
        CALL lockkeeper.conclude(lane, me, messages, NULL, false, reply);
    END IF;
END $$;
