-- What clients call. Each procedure runs a step in up to three transactions: the change, the messages, and the rest. It
-- commits by itself, so no lock depends on the client's next packet, and it leaves no state on the connection.
--
-- A procedure that commits cannot fix its search path. So every name in these bodies has its schema, operators included.

CREATE FUNCTION lockkeeper.is_isolated() RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting('transaction_isolation') <> 'read committed';

CREATE PROCEDURE lockkeeper.conclude(lane bigint, me bigint, INOUT result lockkeeper.outcome) LANGUAGE plpgsql AS $$
DECLARE
    ignored pg_catalog.text;
BEGIN
    IF pg_catalog.cardinality(result.messages) OPERATOR(pg_catalog.>) 0 THEN
        ignored := lockkeeper.send(lane, me, result.messages);
        COMMIT AND CHAIN;
    END IF;
    IF result.reads IS NOT NULL OR result.needs_flush THEN
        result.reply := lockkeeper.finish(lane, me, result);
        COMMIT;
    END IF;
END $$;

CREATE PROCEDURE lockkeeper.perform_v1(
    lane bigint, me bigint, step text, request text, INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    result lockkeeper.outcome;
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    result := lockkeeper.step(lane, me, step, request::pg_catalog.jsonb);
    COMMIT AND CHAIN;
    IF result.messages IS NOT NULL OR result.reads IS NOT NULL OR result.needs_flush THEN
        CALL lockkeeper.conclude(lane, me, result);
    END IF;
    reply := result.reply;
END $$;

CREATE PROCEDURE lockkeeper.add_v1(
    lane bigint, me bigint, generation bigint, names text[], owners text[], ids bigint[], roles text[], texts text[],
    if_empty boolean[], INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    result lockkeeper.outcome;
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    result := lockkeeper.add_entries(lane, me, generation, names, owners, ids, roles, texts, if_empty);
    COMMIT AND CHAIN;
    IF result.messages IS NOT NULL OR result.reads IS NOT NULL OR result.needs_flush THEN
        CALL lockkeeper.conclude(lane, me, result);
    END IF;
    reply := result.reply;
END $$;

CREATE PROCEDURE lockkeeper.remove_v1(
    lane bigint, me bigint, names text[], owners text[], ids bigint[], INOUT reply text
) LANGUAGE plpgsql AS $$
DECLARE
    result lockkeeper.outcome;
BEGIN
    IF lockkeeper.is_isolated() THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    result := lockkeeper.remove_entries(me, names, owners, ids);
    COMMIT AND CHAIN;
    IF result.messages IS NOT NULL OR result.reads IS NOT NULL OR result.needs_flush THEN
        CALL lockkeeper.conclude(lane, me, result);
    END IF;
    reply := result.reply;
END $$;
