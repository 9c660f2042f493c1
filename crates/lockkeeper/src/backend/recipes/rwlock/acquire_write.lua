--!df flags=allow-undeclared-keys
-- rwlock/acquire_write: acquires the write hold, or returns the time left of the current holds (Redisson's layout). A
-- writer that will wait records a write intent, which blocks new readers.
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the prefix of the keys of all read holds
-- KEYS[5]  the write intents: a sorted set of waiting writers, scored by expiry
-- KEYS[6]  the reader priority: while this key exists, readers that have waited long come first
-- KEYS[7]  the grant record: "<first token> <number of tokens> <time of the grant>"
-- KEYS[8]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  1 if the caller will wait when the lock is busy, else 0
-- ARGV[7]  the role in priorities (turns/priority.rs): empty to ignore them, "id waited" if starving, else 0
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held, or reserved for readers, for `left` milliseconds
--          {1, server time, left, retry}          the same; the caller must retry in `retry` milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     11 commands when granted, about 12 when busy, and up to 2 per reader. With more than ${MAX_READ_HOLDS}
--          read holds, the lock counts as held until it expires.
local function check(owner)
  local mode, kind = mode_of(KEYS[1])
  if kind then
    return {3, now, kind}
  end
  if mode == 'write' and call('HEXISTS', KEYS[1], owner) == 1 then
    return nil, true
  end
  local no_grant
  if mode == 'write' or mode and longest_read_ttl(KEYS[1], KEYS[4], nil, true) ~= 0 then
    no_grant = {1, now, call('PTTL', KEYS[1])}
    if mode == 'read' then
      limit_reader_priority(KEYS[6])
    end
  else
    local left = limit_reader_priority(KEYS[6])
    no_grant = left ~= 0 and {1, now, left}
  end
  no_grant = check_priority(KEYS[8], ARGV[7], no_grant)
  if not no_grant or ARGV[6] + 0 == 0 then
    return no_grant
  end
  -- No intent is recorded if the key has another type or the server is out of memory.
  if type(pcall('ZADD', KEYS[5], integer(now_ms + ${WRITE_INTENT_TTL}), owner)) == 'number' then
    call('ZREMRANGEBYSCORE', KEYS[5], '-inf', integer(now_ms))
    call('PEXPIRE', KEYS[5], '${WRITE_INTENT_TTL}')
  end
  return {1, now, no_grant[3], ${WRITER_POLL_INTERVAL}}
end

return grant(check, function(owner, record)
  call('UNLINK', KEYS[1])
  call('HSET', KEYS[1], 'mode', 'write', owner, '1')
  call('PEXPIRE', KEYS[1], ARGV[2])
  call('SET', KEYS[7], record, 'PX', ARGV[2])
  pcall('ZREM', KEYS[5], owner)
end, KEYS[7])
