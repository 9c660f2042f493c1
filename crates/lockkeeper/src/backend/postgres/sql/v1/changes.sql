-- The functions that change the queues. To avoid deadlocks, a transaction first locks the row of its session, and then
-- the counter rows of its slots in ascending order.
--
-- The parameter `me` is always the id of the caller's session. To flush means that a commit waits for the disk, and for
-- the synchronous standby if there is one.

-- A notification for the keeper that listens on `channel`.
CREATE TYPE lockkeeper.message AS (channel integer, payload text);

-- Consecutive numbers from the counter of a slot.
CREATE TYPE lockkeeper.block AS (first bigint, size bigint);

-- The reply of a step, and what `conclude` must still do after its commit: send messages, read names, and flush.
CREATE TYPE lockkeeper.outcome AS (reply json, messages lockkeeper.message[], reads jsonb, needs_flush boolean);

-- The request of `transact`, which the client's `MergedRequest` describes. `locks` has the names that are written or
-- have a condition.
CREATE TYPE lockkeeper.batch AS (
    session bigint, generation bigint, is_durable boolean, must_flush boolean, locks text[], turns integer,
    conditions jsonb, removals jsonb, additions jsonb, records jsonb, reads jsonb
);

-- Makes this transaction's commit flush. If the wait for the standby is cancelled, the commit still succeeds, and only
-- a warning says so. So this also makes sure that warnings reach the client.
CREATE FUNCTION lockkeeper.flush_at_commit() RETURNS text LANGUAGE sql
RETURN set_config('synchronous_commit', 'on', true) || set_config('client_min_messages', 'warning', true);

-- Marks a session as expired if it has run out of time, if its row is missing, or if its own keeper is closing it.
-- Returns whether it did.
--
-- The mark is flushed. After a failover, a live session looks expired on the old primary. But that server has lost its
-- standby, so it cannot finish the commit and reply.
CREATE FUNCTION lockkeeper.expire(ended bigint, is_closing boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockkeeper.flush_at_commit();
    INSERT INTO lockkeeper.session AS s (id, timeout, expires_at) VALUES (ended, '0', lockkeeper.expired_mark())
    ON CONFLICT (id) DO UPDATE SET expires_at = lockkeeper.expired_mark()
    WHERE is_closing OR s.expires_at <= clock_timestamp();
    RETURN FOUND;
END $$;

-- Returns the reply "gone", for a caller whose session has ended. The keeper then gives up all holds of that session.
-- So the session is first marked as expired with a flush, which an old primary cannot do.
CREATE FUNCTION lockkeeper.gone(me bigint) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    PERFORM lockkeeper.expire(me, is_closing => false);
    RETURN '"gone"';
END $$;

-- Checks whether the caller may commit. Returns NULL if so. Otherwise returns the reply "gone" if its session has
-- ended, or "settled" if its generation is outdated.
--
-- It locks the session's row, so the steps `settle` and `purge` cannot run until this transaction has ended.
CREATE FUNCTION lockkeeper.refusal(me bigint, own_generation bigint) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    settled bigint;
BEGIN
    SELECT generation INTO settled FROM lockkeeper.session WHERE id = me AND expires_at > clock_timestamp() FOR KEY SHARE;
    IF NOT FOUND THEN
        RETURN lockkeeper.gone(me);
    END IF;
    RETURN CASE WHEN settled > own_generation THEN '"settled"'::json END;
END $$;

-- The slots of the names, in ascending order and each once.
CREATE FUNCTION lockkeeper.slots(names text[]) RETURNS integer[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF cardinality(names) <= 1 THEN
        RETURN array_remove(ARRAY[lockkeeper.slot(names[1])], NULL);
    END IF;
    RETURN ARRAY(SELECT DISTINCT lockkeeper.slot(name) FROM unnest(names) name ORDER BY 1);
END $$;

-- The indices of the names, in the order in which their slots must be locked.
CREATE FUNCTION lockkeeper.in_slot_order(names text[]) RETURNS integer[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(SELECT n FROM unnest(names) WITH ORDINALITY AS listed (name, n) ORDER BY lockkeeper.slot(name), n);
END $$;

-- Locks the counter row of a slot until the transaction ends, and creates the row if it is missing.
CREATE FUNCTION lockkeeper.lock_slot(wanted integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- A conflict locks the row even if it updates nothing.
    INSERT INTO lockkeeper.counter (slot, first, last) VALUES (wanted, 0, 0)
    ON CONFLICT (slot) DO UPDATE SET last = 0 WHERE false;
END $$;

CREATE FUNCTION lockkeeper.now_us() RETURNS bigint LANGUAGE sql RETURN date_part('epoch', clock_timestamp()) * 1000000;

-- Locks a slot, and takes its next numbers. `turns` is how many callers add entries under one name. They share the
-- block as their fencing tokens. A change that adds no entry needs only one number, as its revision.
CREATE FUNCTION lockkeeper.advance(wanted integer, turns integer) RETURNS lockkeeper.block LANGUAGE plpgsql AS $$
DECLARE
    now_us bigint := lockkeeper.now_us();
    block lockkeeper.block;
BEGIN
    UPDATE lockkeeper.counter SET first = greatest(last + 1, now_us), last = greatest(last, now_us - 1) + CASE
        WHEN turns = 0 THEN 1
        WHEN last - now_us > lockkeeper.max_lead_us() THEN lockkeeper.min_share() * turns
        ELSE lockkeeper.full_block()
    END
    WHERE slot = wanted RETURNING first, last - first + 1 INTO block;

    IF NOT FOUND THEN
        PERFORM lockkeeper.lock_slot(wanted);
        RETURN lockkeeper.advance(wanted, turns);
    END IF;
    RETURN block;
END $$;

-- Returns the notifications to send after a change under the name `changed`. The change is the removal of an entry with
-- `old_position` and `old_role`, or the write of a record if `old_role` is NULL. `channels` are further keepers to
-- notify. Each payload is the revision, a space and the name.
--
-- If an exclusive entry has just reached the head of the queue, its keeper is notified and its `granted_at` is set.
CREATE FUNCTION lockkeeper.wake(changed text, old_position bigint, old_role text, channels integer[])
RETURNS lockkeeper.message[] LANGUAGE plpgsql AS $$
DECLARE
    next record;
BEGIN
    SELECT session, id, owner, position INTO next FROM lockkeeper.head(changed, is_shared => false, count => 1) e
    WHERE role IN ('mutex', 'candidate', 'writer')
        AND coalesce(
            (SELECT s.position > e.position FROM lockkeeper.head(changed, is_shared => true, count => 1) s), true
        );

    IF NOT FOUND THEN
        -- No exclusive entry is at the head. Notify the first waiters of a semaphore, a latch or a barrier, and the
        -- first readers if a writer has left. The others find out by polling.
        channels := channels || ARRAY(
            SELECT lockkeeper.channel_of(session) FROM (
                SELECT session FROM lockkeeper.head(changed, is_shared => false, count => lockkeeper.max_notified())
                WHERE role IN ('applicant', 'participant')
                UNION
                SELECT session FROM lockkeeper.head(changed, is_shared => true, count => lockkeeper.max_notified())
                WHERE old_role = 'writer'
            ) waiting
        );
    ELSIF next.position > old_position THEN
        UPDATE lockkeeper.entry SET granted_at = clock_timestamp()
        WHERE (session, owner, id) = (next.session, next.owner, next.id);
        channels := channels || lockkeeper.channel_of(next.session);
    END IF;

    RETURN ARRAY(
        SELECT (channel, (SELECT last || ' ' || changed FROM lockkeeper.counter WHERE slot = lockkeeper.slot(changed)))
            ::lockkeeper.message
        FROM unnest(channels) channel
    );
END $$;

-- Deletes an entry. The caller must have called `advance` for its slot. Returns the messages to send, or NULL if there
-- was no such entry.
CREATE FUNCTION lockkeeper.delete_entry(its_session bigint, its_owner text, its_id bigint) RETURNS lockkeeper.message[]
LANGUAGE plpgsql AS $$
DECLARE
    deleted record;
BEGIN
    DELETE FROM lockkeeper.entry e WHERE (session, owner, id) = (its_session, its_owner, its_id)
    RETURNING name, position, role, observers, observers IS NOT NULL
        OR (SELECT true FROM lockkeeper.entry WHERE name = e.name AND ctid <> e.ctid LIMIT 1) AS is_awaited
    INTO deleted;

    IF deleted.is_awaited THEN
        RETURN lockkeeper.wake(deleted.name, deleted.position, deleted.role, deleted.observers);
    END IF;
    RETURN CASE WHEN FOUND THEN '{}'::lockkeeper.message[] END;
END $$;

-- Performs a batch of calls, each of which is the transaction of one of the keeper's callers. A call is skipped as a
-- whole if one of its conditions fails, and the other calls still run.
--
-- All conditions are checked before anything is written. So only the first call that writes a name may have conditions
-- on it, apart from `if_empty`.
--
-- The reply has two lists: the indices of the skipped calls, counted from 0, and those of the removals that found their
-- entry, counted from 1.
CREATE FUNCTION lockkeeper.transact(batch lockkeeper.batch, OUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    me bigint := batch.session;
    one_slot integer;
    slots integer[] := lockkeeper.slots(batch.locks);
    skipped integer[] := '{}';
    item record;
    removed integer[] := '{}';
    messages lockkeeper.message[];
    ignored text;
BEGIN
    IF batch.generation IS NOT NULL THEN
        result.reply := lockkeeper.refusal(me, batch.generation);
        IF result.reply IS NOT NULL THEN
            RETURN;
        END IF;
    END IF;

    IF batch.conditions <> '[]' THEN
        FOREACH one_slot IN ARRAY slots LOOP
            ignored := lockkeeper.lock_slot(one_slot);
        END LOOP;
        skipped := ARRAY(
            SELECT c.call FROM jsonb_to_recordset(batch.conditions)
                AS c (call integer, name text, if_empty boolean, version bigint, session bigint, owner text, id bigint)
            WHERE (c.if_empty AND (SELECT true FROM lockkeeper.entry WHERE name = c.name LIMIT 1))
                OR c.version
                    <> coalesce((SELECT version FROM lockkeeper.record WHERE name = c.name), lockkeeper.no_record())
                OR (c.id IS NOT NULL AND (
                    SELECT true FROM lockkeeper.entry WHERE (session, owner, id) = (c.session, c.owner, c.id)
                ) IS NULL)
        );

        IF skipped <> '{}' THEN
            slots := lockkeeper.slots(ARRAY(
                SELECT name FROM jsonb_to_recordset(batch.removals || batch.additions || batch.records)
                    AS (call integer, name text) WHERE call <> ALL (skipped)
            ));
        END IF;
    END IF;

    FOREACH one_slot IN ARRAY slots LOOP
        ignored := lockkeeper.advance(one_slot, batch.turns);
    END LOOP;

    IF batch.removals <> '[]' THEN
        FOR item IN
            SELECT * FROM ROWS FROM (
                jsonb_to_recordset(batch.removals) AS (call integer, session bigint, owner text, id bigint)
            ) WITH ORDINALITY WHERE call <> ALL (skipped)
        LOOP
            messages := lockkeeper.delete_entry(item.session, item.owner, item.id);
            CONTINUE WHEN messages IS NULL;
            removed := removed || item.ordinality::integer;
            result.messages := result.messages || messages;
        END LOOP;
    END IF;

    IF batch.additions <> '[]' THEN
        INSERT INTO lockkeeper.entry (session, id, owner, name, role, is_shared, text, position, token, tokens)
        SELECT me, a.id, a.owner, a.name, a.role, a.role IN ('reader', 'permit'), a.text,
            coalesce(a.position, block.first),
            CASE WHEN a.role IN ('mutex', 'candidate') THEN coalesce(a.position, block.first) END, block.size
        FROM jsonb_to_recordset(batch.additions)
            AS a (call integer, turn integer, id bigint, owner text, name text, role text, text text, position bigint),
        LATERAL (
            SELECT first + a.turn * ((last - first + 1) / batch.turns), (last - first + 1) / batch.turns
            FROM lockkeeper.counter WHERE slot = lockkeeper.slot(a.name) OFFSET 0
        ) block (first, size)
        WHERE a.call <> ALL (skipped);
        result.needs_flush := FOUND;
    END IF;

    IF batch.records <> '[]' THEN
        FOR item IN
            SELECT * FROM jsonb_to_recordset(batch.records) AS (call integer, name text, text text, is_ephemeral boolean)
            WHERE call <> ALL (skipped)
        LOOP
            DELETE FROM lockkeeper.record WHERE name = item.name;
            INSERT INTO lockkeeper.record (name, version, text, session)
            SELECT item.name, last, item.text, CASE WHEN item.is_ephemeral THEN me END
            FROM lockkeeper.counter WHERE slot = lockkeeper.slot(item.name) AND item.text IS NOT NULL;
            result.messages := result.messages
                || lockkeeper.wake(item.name, old_position => 0, old_role => NULL, channels => NULL);
        END LOOP;
    END IF;

    result.needs_flush := result.needs_flush OR batch.must_flush;

    -- Usually the flush comes after the commit, so that the slots are unlocked sooner. But other clients act on a new
    -- record, and on the removal of another session's entry, as soon as they see it. A crash must not undo that, so
    -- such a change is flushed by its own commit, and stays invisible until then.
    IF batch.is_durable AND slots <> '{}' THEN
        ignored := lockkeeper.flush_at_commit();
        result.needs_flush := false;
    END IF;

    result.reply := json_build_array(skipped, removed);
    result.reads := nullif(batch.reads, '[]');
END $$;
