-- rwlock/acquire_read: acquires a read hold, or returns the time that the writer has left (Redisson's layout). A
-- waiting writer blocks new readers, but a reader that has waited long may enter once the lock is free.
--
-- KEYS[1]  lock             a hash of `mode` and each holder's hold count
-- KEYS[2]  read_hold        the key of the read hold, whose TTL is its lease
-- KEYS[3]  intents          the write intents: a sorted set of waiting writers, scored by expiry
-- KEYS[4]  reader_priority  while this key exists, readers that have waited long come first
--
-- ARGV[1]  owner            owner id
-- ARGV[2]  lease            in milliseconds
-- ARGV[3]  waited           how long the caller has waited, in milliseconds; -1 if it does not wait
-- ARGV[4]  use_by           the server time in microseconds after which this request has no effect
-- ARGV[5]  timeout          of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    {${DONE}, server time}               granted; a retry gets the same reply
--          {${BUSY}, server time, left}         a writer holds or waits; `left` is the TTL of the lock or of the intent
--          {${BUSY}, server time, left, retry}  the same; the caller must retry in `retry` milliseconds
--          {${LATE}, server time}               the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}   a key holds another kind of object
--
-- Cost     12 commands when granted, 5 to 7 when busy, each O(1).
local lease, waited = ARGV.lease + 0, ARGV.waited + 0
if lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end
local mode, kind = mode_of(KEYS.lock)
if kind then
  return {${WRONG_KIND}, now, kind}
end
local is_overdue = waited > ${READER_PRIORITY_AFTER}
if mode == 'write' then
  local left = call('PTTL', KEYS.lock)
  local ttl = math.max(0, left) + ${READER_PRIORITY_EXTRA_TTL}
  if is_overdue and call('PTTL', KEYS.reader_priority) < ttl then
    pcall('SET', KEYS.reader_priority, '1', 'PX', ttl)
  end
  return {${BUSY}, now, left}
end
local is_holder = mode and call('HEXISTS', KEYS.lock, ARGV.owner) == 1
local intent = is_holder and 0 or intent_left(KEYS.intents)
-- A write intent blocks a new reader. One that has waited long ignores it if the lock is free or it is the readers'
-- turn.
if intent > 0 and not (is_overdue and (not mode or call('PTTL', KEYS.reader_priority) > 0)) then
  local left = mode and call('PTTL', KEYS.lock) or intent
  if waited < 0 then
    return {${BUSY}, now, left}
  end
  local retry = intent + 1
  if not mode then
    retry = math.min(retry, math.max(0, ${READER_PRIORITY_AFTER} + 1 - waited))
  end
  return {${BUSY}, now, left, retry}
end
if not mode then
  call('HSET', KEYS.lock, 'mode', 'read', ARGV.owner, '1')
elseif not is_holder then
  call('HSET', KEYS.lock, ARGV.owner, '1')
end
extend(KEYS.lock, lease)
if call('PTTL', KEYS.read_hold) < lease then
  call('SET', KEYS.read_hold, '1', 'PX', ARGV.lease)
end
limit_reader_priority(KEYS.reader_priority)
return {${DONE}, now}
