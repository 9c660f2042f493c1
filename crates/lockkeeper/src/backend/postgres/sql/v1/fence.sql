-- Fencing for the application's own transactions. This table has the highest token that the function `fence` has
-- accepted for each name. `prune_fence` deletes the rows of names that have long been unused.
CREATE TABLE lockkeeper.fence (
    name text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL,
    used_at timestamptz NOT NULL DEFAULT statement_timestamp()
) WITH (fillfactor = 80);

-- The highest token that was pruned, which a name without a row must not fall below. It is stored in two places. A
-- transaction with an old snapshot sees the current value only in a sequence, and logical replication copies only the
-- table's row.
CREATE SEQUENCE lockkeeper.fence_floor;
CREATE TABLE lockkeeper.fence_pruned (token bigint PRIMARY KEY);

-- Whether a token is a time in microseconds, as those from Redis and PostgreSQL are. Only such tokens can be compared
-- between names and between servers, so only their rows are pruned.
CREATE FUNCTION lockkeeper.follows_clock(token bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
RETURN token >= 1500000000000000;

-- Whether a token is below the highest pruned one. Its name may then have had a row with a higher token.
CREATE FUNCTION lockkeeper.is_pruned(token bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN lockkeeper.follows_clock(is_pruned.token) AND is_pruned.token < ANY (
        SELECT last_value FROM lockkeeper.fence_floor UNION ALL SELECT p.token FROM lockkeeper.fence_pruned p
    );
END $$;

-- Checks a fencing token. It fails with SQLSTATE LK001 if a transaction with a higher token for this name has
-- committed.
--
-- Otherwise the name's row stays locked until this transaction ends, so the next holder waits for it. A frozen client
-- could hold that lock forever, so the server closes the connection if the transaction is idle for `idle_timeout_ms`.
CREATE FUNCTION lockkeeper.fence(name text, token bigint, idle_timeout_ms bigint DEFAULT 30000) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    idle_timeout interval := current_setting('idle_in_transaction_session_timeout');
    is_current boolean;
BEGIN
    IF (token BETWEEN 1 AND 9007199254740991) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = format(
            '%s is not a fencing token, which lies between 1 and 2^53 - 1; pass the token of the exclusive lock "%s"',
            coalesce(token::text, 'NULL'), name);
    ELSIF name IS NULL OR (idle_timeout_ms BETWEEN 1 AND 2147483647) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'fence needs a name, and an idle timeout of at least 1 ms';
    END IF;

    IF idle_timeout = '0' OR idle_timeout > idle_timeout_ms * interval '1 ms' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', idle_timeout_ms::text, true);
    END IF;

    INSERT INTO lockkeeper.fence AS stored (name, token) VALUES (name, token)
    ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE SET token = excluded.token, used_at = excluded.used_at
    WHERE stored.token <= excluded.token
        AND (lockkeeper.follows_clock(stored.token) OR NOT lockkeeper.is_pruned(token))
    -- `xmax` is 0 if the row was inserted instead of updated. The name's earlier row may have been pruned, so check
    -- that.
    RETURNING stored.xmax <> 0 OR NOT lockkeeper.is_pruned(token) INTO is_current;
    IF is_current IS NOT TRUE THEN
        RAISE 'the token % for "%" is stale: a later holder has written, or the token was pruned', token, name
            USING ERRCODE = 'LK001';
    END IF;
END $$;
-- Only roles with a grant may call it, because one call with a huge token would block a name for good.
REVOKE ALL ON FUNCTION lockkeeper.fence FROM PUBLIC;

-- Deletes up to `max_rows` rows that no transaction has used for the time `unused_for`, and returns their number. From
-- then on, `fence` fails for a name without a row if the token is below the highest deleted one.
CREATE FUNCTION lockkeeper.prune_fence(unused_for interval, max_rows integer DEFAULT 100000) RETURNS bigint
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    cutoff timestamptz := statement_timestamp() - unused_for;
    highest bigint;
    pruned bigint;
BEGIN
    IF (unused_for >= '0') IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'prune_fence needs a time that is longer than any hold';
    END IF;

    -- Let only one caller prune at a time, or one could overwrite `fence_floor` with a lower value. This lock does not
    -- block `fence`.
    LOCK TABLE lockkeeper.fence IN SHARE UPDATE EXCLUSIVE MODE;
    WITH deleted AS (
        DELETE FROM lockkeeper.fence WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM lockkeeper.fence
            WHERE used_at < cutoff AND lockkeeper.follows_clock(token) AND token < date_part('epoch', cutoff) * 1000000
            LIMIT max_rows FOR UPDATE SKIP LOCKED
        )) RETURNING token
    )
    SELECT count(*), max(token) INTO pruned, highest FROM deleted;

    PERFORM setval('lockkeeper.fence_floor', greatest(last_value, highest)) FROM lockkeeper.fence_floor;
    DELETE FROM lockkeeper.fence_pruned WHERE token <= highest;
    INSERT INTO lockkeeper.fence_pruned (token) SELECT highest WHERE pruned > 0;
    RETURN pruned;
END $$;
