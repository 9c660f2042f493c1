-- rwlock/acquire_read: acquires a read hold, or returns the time that the writer has left (Redisson's layout). A
-- waiting writer blocks new readers, but a reader that has waited long may enter once the lock is free.
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the key of the read hold, whose TTL is its lease
-- KEYS[3]  the write intents: a sorted set of waiting writers, scored by expiry
-- KEYS[4]  the reader priority: while this key exists, readers that have waited long come first
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  how long the caller has waited, in milliseconds; -1 if it does not wait
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
--
-- Reply    {0, server time}               granted; a retry gets the same reply
--          {1, server time, left}         a writer holds or waits; `left` is the TTL of the lock or of the intent
--          {1, server time, left, retry}  the same; the caller must retry in `retry` milliseconds
--          {2, server time}               the use-by has passed or is too far ahead
--          {3, server time, kind}         a key holds another kind of object
--
-- Cost     12 commands when granted, 5 to 7 when busy, each O(1).
local lease, waited = ARGV[2] + 0, ARGV[3] + 0
if lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[4], ARGV[5]) then
  return {2, now}
end
local mode, kind = mode_of(KEYS[1])
if kind then
  return {3, now, kind}
end
local is_overdue = waited > ${READER_PRIORITY_AFTER}
if mode == 'write' then
  local left = call('PTTL', KEYS[1])
  local ttl = math.max(0, left) + ${READER_PRIORITY_EXTRA_TTL}
  if is_overdue and call('PTTL', KEYS[4]) < ttl then
    pcall('SET', KEYS[4], '1', 'PX', ttl)
  end
  return {1, now, left}
end
local is_holder = mode and call('HEXISTS', KEYS[1], ARGV[1]) == 1
local intent = is_holder and 0 or intent_left(KEYS[3])
-- A write intent blocks a new reader. One that has waited long ignores it if the lock is free or it is the readers'
-- turn.
if intent > 0 and not (is_overdue and (not mode or call('PTTL', KEYS[4]) > 0)) then
  local left = mode and call('PTTL', KEYS[1]) or intent
  if waited < 0 then
    return {1, now, left}
  end
  local retry = intent + 1
  if not mode then
    retry = math.min(retry, math.max(0, ${READER_PRIORITY_AFTER} + 1 - waited))
  end
  return {1, now, left, retry}
end
if not mode then
  call('HSET', KEYS[1], 'mode', 'read', ARGV[1], '1')
elseif not is_holder then
  call('HSET', KEYS[1], ARGV[1], '1')
end
extend(KEYS[1], lease)
if call('PTTL', KEYS[2]) < lease then
  call('SET', KEYS[2], '1', 'PX', ARGV[2])
end
limit_reader_priority(KEYS[4])
return {0, now}
