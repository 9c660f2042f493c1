CREATE FUNCTION lockkeeper.version() RETURNS integer LANGUAGE sql RETURN 1;
CREATE FUNCTION lockkeeper.version_1() RETURNS integer LANGUAGE sql RETURN 1;

-- One row for each keeper. A session that was found expired gets the time 'epoch', for good.
CREATE TABLE lockkeeper.session (
    id bigint PRIMARY KEY,
    timeout interval NOT NULL,
    expires_at timestamptz NOT NULL,
    -- Commits of an older generation are refused.
    generation bigint NOT NULL DEFAULT 0
) WITH (fillfactor = 50);

-- One row for each holder and waiter. It counts until it is deleted, also if its session has expired.
-- Names and texts are percent-encoded.
CREATE TABLE lockkeeper.entry (
    -- 0 for the cooldown of a job lock, which outlives all sessions.
    session bigint NOT NULL,
    id bigint NOT NULL,
    position bigint NOT NULL,
    -- The first of `tokens` consecutive fencing tokens.
    token bigint,
    since timestamptz NOT NULL DEFAULT statement_timestamp(),
    cooldown_until timestamptz,
    tokens integer,
    -- Whether the role is 'reader' or 'permit'.
    is_shared boolean NOT NULL,
    owner text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    role text NOT NULL,
    text text,
    PRIMARY KEY (session, owner, id)
);
CREATE INDEX ON lockkeeper.entry (name, is_shared, position);

-- The state of a semaphore, a latch or a barrier. If it has a session, it ends with that.
CREATE TABLE lockkeeper.record (
    name text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    text text NOT NULL,
    session bigint
);
CREATE INDEX ON lockkeeper.record (session) WHERE session IS NOT NULL;

-- The numbers that the last change in a slot has used. They follow the clock, in microseconds.
CREATE TABLE lockkeeper.counter (
    slot integer PRIMARY KEY,
    first bigint NOT NULL,
    last bigint NOT NULL
) WITH (fillfactor = 50);

-- The highest token that a transaction has presented for each name.
CREATE TABLE lockkeeper.fence (
    name text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL
) WITH (fillfactor = 50);

-- Who holds and who waits, in the order of each queue. `since` is when the caller joined the queue.
CREATE VIEW lockkeeper.holders AS
SELECT e.name,
    CASE e.role WHEN 'applicant' THEN 'permit' WHEN 'cooldown' THEN 'job' ELSE e.role END AS kind,
    CASE
        WHEN e.role = 'cooldown' THEN 'cooldown'
        WHEN e.role IN ('applicant', 'participant') THEN 'waiting'
        WHEN e.role = 'reader' AND e.position > min(e.position) FILTER (WHERE NOT e.is_shared) OVER queue THEN 'waiting'
        WHEN NOT e.is_shared AND e.position > min(e.position) OVER queue THEN 'waiting'
        ELSE 'holding'
    END AS state,
    split_part(p.text, ' ', 1) AS host,
    split_part(p.text, ' ', 2)::bigint AS pid,
    split_part(p.text, ' ', 3) AS program,
    e.token,
    e.since,
    coalesce(e.cooldown_until, s.expires_at) AS expires_at
FROM lockkeeper.entry e
LEFT JOIN lockkeeper.session s ON s.id = e.session
LEFT JOIN lockkeeper.entry p ON p.session = e.session AND p.role = 'process' AND p.text IS NOT NULL
WHERE e.role <> 'process' AND coalesce(e.cooldown_until, s.expires_at) > statement_timestamp()
WINDOW queue AS (PARTITION BY e.name)
ORDER BY e.name, e.position;

-- Fails with SQLSTATE LK001 if a transaction with a higher token has committed. Otherwise the name's row stays locked
-- until this transaction ends, and the server ends the connection if it is idle for `idle_limit_ms` before that.
CREATE FUNCTION lockkeeper.fence(name text, token bigint, idle_limit_ms bigint DEFAULT 30000) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    idle_limit interval := current_setting('idle_in_transaction_session_timeout');
BEGIN
    IF name IS NULL OR token IS NULL OR (idle_limit_ms BETWEEN 1 AND 2147483647) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'fence needs a name, a token, and an idle limit of at least 1 ms';
    END IF;
    IF idle_limit = '0' OR idle_limit > idle_limit_ms * interval '1 ms' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', idle_limit_ms::text, true);
    END IF;
    INSERT INTO lockkeeper.fence AS stored VALUES (name, token)
    ON CONFLICT ON CONSTRAINT fence_pkey DO UPDATE SET token = excluded.token WHERE stored.token <= excluded.token;
    IF NOT FOUND THEN
        RAISE 'the token % for "%" is stale: a later holder has already written', token, name USING ERRCODE = 'LK001';
    END IF;
END $$;
-- One huge token would block a name.
REVOKE ALL ON FUNCTION lockkeeper.fence FROM PUBLIC;
