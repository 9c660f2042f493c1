-- One row for each session of a keeper. Heartbeats extend `expires_at`. The server runs no timer, so other keepers find
-- an expired session, and mark it by setting `expires_at` to 'epoch'. That is final.
CREATE TABLE lockkeeper.session (
    -- The upper 32 bits are the number of the notification channel on which the session's keeper listens.
    id bigint PRIMARY KEY,
    timeout interval NOT NULL,
    expires_at timestamptz NOT NULL,
    -- Each commit carries a generation, and is refused if that is lower than this one. A keeper raises it to make sure
    -- that its unanswered commits cannot run later.
    generation bigint NOT NULL DEFAULT 0,
    -- The number of the latest heartbeat.
    heartbeat bigint NOT NULL DEFAULT 0,
    -- The number of the latest heartbeat which found that an earlier, confirmed heartbeat was missing from this row.
    -- That reveals a restore from a backup.
    restored_at bigint NOT NULL DEFAULT 0,
    -- This makes `generation` a key column, and each commit locks the row FOR KEY SHARE. So a change of the generation
    -- waits for the running commits, while a heartbeat, which changes no key column, does not.
    UNIQUE (id, generation)
) WITH (fillfactor = 50);

-- One row for each holder and each waiter. The rows of a name form a queue, ordered by `position`. An entry blocks
-- others until it is deleted, even if its session has expired. Names and texts are percent-encoded.
CREATE TABLE lockkeeper.entry (
    -- 0 for the mark of a job, which belongs to no session. The value of a mark is stored in `position`.
    session bigint NOT NULL,
    id bigint NOT NULL,
    position bigint NOT NULL,
    -- The first of `tokens` consecutive fencing tokens.
    token bigint,
    since timestamptz NOT NULL DEFAULT statement_timestamp(),
    -- When the entry got the lock, if it is exclusive and had to wait.
    granted_at timestamptz,
    -- When a mark expires.
    expires_at timestamptz,
    tokens integer,
    -- Whether the role is 'reader' or 'permit'.
    is_shared boolean NOT NULL,
    owner text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    role text NOT NULL,
    text text,
    -- The channels of keepers that watch this name without having an entry. They are notified when this entry is
    -- removed.
    observers integer[],
    PRIMARY KEY (session, owner, id)
) WITH (vacuum_truncate = off);
CREATE INDEX ON lockkeeper.entry (name, is_shared, position);

-- The state of a semaphore, a latch or a barrier. If `session` is set, the row is deleted when that session ends.
CREATE TABLE lockkeeper.record (
    name text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    text text NOT NULL,
    session bigint
);
CREATE INDEX ON lockkeeper.record (session) WHERE session IS NOT NULL;

-- The counters from which positions, fencing tokens, revisions and record versions are taken. Names are hashed into
-- 1,024 slots, and each slot has a counter. `first` and `last` are the range of numbers that the latest change has
-- taken. The numbers are never behind the clock, in microseconds.
--
-- Each change locks the row of its slot, so the changes of a name commit in the order of their numbers.
CREATE TABLE lockkeeper.counter (
    slot integer PRIMARY KEY,
    first bigint NOT NULL,
    last bigint NOT NULL
) WITH (fillfactor = 50);

-- A view for operators: all holders and waiters, in the order of each queue. `since` is when the entry was stored.
CREATE VIEW lockkeeper.holders AS
SELECT e.name,
    CASE e.role WHEN 'applicant' THEN 'permit' ELSE e.role END AS kind,
    CASE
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
    s.expires_at
FROM lockkeeper.entry e
JOIN lockkeeper.session s ON s.id = e.session
LEFT JOIN lockkeeper.entry p ON p.session = e.session AND p.role = 'process' AND p.text IS NOT NULL
WHERE e.role <> 'process' AND s.expires_at > statement_timestamp()
WINDOW queue AS (PARTITION BY e.name)
ORDER BY e.name, e.position;
