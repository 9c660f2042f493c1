-- The procedures that clients call: `perform_v1`, `add_v1` and `remove_v1`.
--
-- Each runs up to three transactions: one makes the change, one sends the notifications, and one reads and flushes. A
-- procedure commits by itself, so a frozen client cannot keep any row locked. It leaves no state on the connection, so
-- it works through a pooler.
--
-- A procedure that commits cannot have a SET clause to fix its search path. So each transaction starts by calling
-- `enter`. Before that call, every name must be qualified with its schema, even those of types and operators. Otherwise
-- another role's object with the same name could be used instead.

-- Whether the transaction has a stricter isolation level than READ COMMITTED. The procedures then start a new one,
-- because their statements must see what other transactions have just committed.
CREATE FUNCTION lockkeeper.is_isolated() RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting('transaction_isolation') <> 'read committed';

CREATE FUNCTION lockkeeper.refuse_route() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'an earlier request still waits for the disk or the synchronous standby' USING ERRCODE = 'LK002';
END $$;

-- Sets the search path and the planner's options until the transaction ends. It also turns row security into an error,
-- because a policy that hid an entry would allow two holders.
--
-- `route` is a random number that identifies one of the client's queues of requests, or NULL if the request never
-- flushes. The request takes an advisory lock on that number, and fails if an earlier one still has it. A server
-- process that waits for the standby keeps waiting after its client has disconnected. If the client's retries could
-- wait too, they would use up all connections.
CREATE FUNCTION lockkeeper.enter(route bigint) RETURNS text[] LANGUAGE sql
RETURN ARRAY[
    set_config('search_path', 'pg_catalog, pg_temp', true),
    set_config('row_security', 'off', true),
    set_config('enable_seqscan', 'off', true),
    set_config('enable_bitmapscan', 'off', true),
    set_config('jit', 'off', true),
    set_config('plan_cache_mode', 'force_generic_plan', true),
    set_config('synchronous_commit', 'off', true),
    set_config('lock_timeout', '1500ms', true),
    CASE WHEN NOT pg_try_advisory_xact_lock(route) THEN lockkeeper.refuse_route() END
];

-- Finishes a request. It commits the change, which unlocks its slots. Then it sends the `messages`, reads the names in
-- `reads`, and flushes if `needs_flush` is set. If it has read names, it wraps the reply in an object with their
-- snapshots.
--
-- The client depends on this procedure's name. If an error's context includes it, the change may have been committed.
-- So all work that follows the commit of a change belongs here.
CREATE PROCEDURE lockkeeper.conclude(
    route bigint, me bigint, messages lockkeeper.message[], reads jsonb, needs_flush boolean, INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    ignored pg_catalog.text;
BEGIN
    COMMIT AND CHAIN;
    IF pg_catalog.cardinality(messages) OPERATOR(pg_catalog.>) 0 THEN
        ignored := lockkeeper.send(coalesce(route, me), messages);
        COMMIT AND CHAIN;
    END IF;

    IF reads IS NULL AND needs_flush IS NOT TRUE THEN
        RETURN;
    END IF;
    settings := lockkeeper.enter(route => NULL);
    IF reads IS NOT NULL THEN
        reply := json_build_object('reply', reply::json, 'snapshots', lockkeeper.snapshots(reads, me));
    END IF;

    IF needs_flush THEN
        ignored := concat(lockkeeper.flush_at_commit(), pg_try_advisory_xact_lock(route));

        -- A commit flushes only if its transaction has written something. Locking a row writes to the write-ahead log,
        -- and flushing that also flushes everything before it, including the change.
        PERFORM FROM lockkeeper.session WHERE id = me FOR KEY SHARE;
        IF NOT FOUND THEN
            reply := lockkeeper.gone(me);
        END IF;
    END IF;
    COMMIT;
END $$;

-- The general procedure: runs one step for the session `me`, with a request and a reply in JSON. For the steps `expire`
-- and `purge`, `me` may be another keeper's session.
CREATE PROCEDURE lockkeeper.perform_v1(
    route bigint, me bigint, step text, request text, INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    fields pg_catalog.jsonb;
    result lockkeeper.outcome;
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    settings := lockkeeper.enter(route);

    fields := request::jsonb;
    CASE step
    WHEN 'transact' THEN
        result := lockkeeper.transact(jsonb_populate_record(NULL::lockkeeper.batch, fields));
    WHEN 'poll' THEN
        result.reply := lockkeeper.poll(
            fields->'names', fields->'entries', fields->'observed', (fields->>'channel')::integer
        );
    WHEN 'missing' THEN
        result := lockkeeper.confirm_missing(fields->'entries');
    WHEN 'open' THEN
        result.reply := lockkeeper.open_session(me, (fields->>'ms')::bigint * interval '1 ms');
    WHEN 'heartbeat' THEN
        result.reply := lockkeeper.heartbeat(me, (fields->>'number')::bigint, (fields->>'confirmed')::bigint);
    WHEN 'settle' THEN
        result.reply := lockkeeper.settle(me, (fields->>'generation')::bigint);
    WHEN 'expire' THEN
        result.reply := to_json(lockkeeper.expire(me, (fields->>'is_closing')::boolean));
    WHEN 'purge' THEN
        result := lockkeeper.purge(me);
    WHEN 'add_mark' THEN
        result := lockkeeper.add_mark(
            fields->>'name', (fields->>'start')::bigint, (fields->>'ms')::bigint * interval '1 ms'
        );
    WHEN 'entries' THEN
        result.reply := lockkeeper.list_entries(
            me, fields->>'owner', (fields->>'id')::bigint, (fields->>'limit')::integer
        );
    WHEN 'list' THEN
        result.reply := lockkeeper.list_names(fields->>'from', fields->>'to', (fields->>'limit')::integer);
    END CASE;

    reply := result.reply;
    IF result.messages IS NOT NULL OR result.reads IS NOT NULL OR result.needs_flush THEN
        CALL lockkeeper.conclude(route, me, result.messages, result.reads, result.needs_flush, reply);
    ELSE
        COMMIT;
    END IF;
END $$;

-- The fast path for acquiring locks: adds an entry at the end of each name's queue, as `transact` would.
--
-- The reply has two numbers for each name. If the name was empty, they are the first token and the number of tokens.
-- Otherwise they are `skipped_reply` or `queued_reply`, and the name gets a snapshot.
CREATE PROCEDURE lockkeeper.add_v1(
    route bigint, me bigint, generation bigint, names text[], owners text[], ids bigint[], roles text[], texts text[],
    if_empty boolean[], INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    settings pg_catalog.text[];
    ignored pg_catalog.text;
    n pg_catalog.int4;
    block lockkeeper.block;
    is_alone pg_catalog.bool;
    has_added pg_catalog.bool;
    numbers pg_catalog.int8[];
    reads pg_catalog.jsonb[];
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    settings := lockkeeper.enter(route);

    reply := lockkeeper.refusal(me, generation);
    IF reply IS NOT NULL THEN
        COMMIT;
        RETURN;
    END IF;

    FOREACH n IN ARRAY CASE cardinality(names) WHEN 1 THEN '{1}' ELSE lockkeeper.in_slot_order(names) END LOOP
        IF if_empty[n] THEN
            IF EXISTS (SELECT FROM lockkeeper.entry WHERE name = names[n]) THEN
                numbers[2 * n - 1 : 2 * n] := lockkeeper.skipped_reply();
                reads[n] := jsonb_build_object('name', names[n], 'owners', owners[n:n]);
                CONTINUE;
            END IF;
        END IF;

        block := lockkeeper.advance(lockkeeper.slot(names[n]), turns => 1);
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, text, position, token, tokens)
        VALUES (me, ids[n], owners[n], names[n], roles[n], roles[n] = 'reader', texts[n], block.first,
            CASE WHEN roles[n] NOT IN ('reader', 'writer') THEN block.first END, block.size)
        RETURNING true, NOT EXISTS (SELECT FROM lockkeeper.entry WHERE name = names[n])
            AND NOT EXISTS (SELECT FROM lockkeeper.record WHERE name = names[n]) INTO has_added, is_alone;

        IF is_alone THEN
            numbers[2 * n - 1 : 2 * n] := ARRAY[block.first, block.size];
        ELSE
            numbers[2 * n - 1 : 2 * n] := lockkeeper.queued_reply();
            reads[n] := jsonb_build_object('name', names[n], 'owners', owners[n:n]);
        END IF;
    END LOOP;

    reply := to_json(numbers);
    IF reads IS NULL AND cardinality(names) = 1 THEN
        -- No other caller wants the name, so its slot may stay locked during the flush. That saves a transaction.
        ignored := lockkeeper.flush_at_commit();
        COMMIT;
    ELSE
        CALL lockkeeper.conclude(
            route, me, messages => NULL, reads => to_jsonb(array_remove(reads, NULL)), needs_flush => has_added,
            reply => reply
        );
    END IF;
END $$;

-- The fast path for releasing: removes entries of the caller's own session, as `transact` would. The reply has the
-- indices of the entries that existed, counted from 1.
--
-- It duplicates the statements of `advance` and `delete_entry`, because calling those functions would add a tenth to
-- its cost.
CREATE PROCEDURE lockkeeper.remove_v1(
    route bigint, me bigint, names text[], owners text[], ids bigint[], INOUT reply text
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
    settings := lockkeeper.enter(route => NULL);

    FOREACH n IN ARRAY CASE cardinality(names) WHEN 1 THEN '{1}' ELSE lockkeeper.in_slot_order(names) END LOOP
        IF names[n] IS DISTINCT FROM advanced THEN
            advanced := names[n];
            UPDATE lockkeeper.counter SET last = greatest(last + 1, lockkeeper.now_us())
            WHERE slot = lockkeeper.slot(advanced);
            IF NOT FOUND THEN
                PERFORM lockkeeper.advance(lockkeeper.slot(advanced), turns => 0);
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
        CALL lockkeeper.conclude(route, me, messages, reads => NULL, needs_flush => false, reply => reply);
    END IF;
END $$;
