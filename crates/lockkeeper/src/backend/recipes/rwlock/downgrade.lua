-- rwlock/downgrade: turns the write hold into a read hold, and wakes all waiters (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the key of the read hold, whose TTL is its lease
-- KEYS[3]  the signal channel
-- KEYS[4]  the reader priority: while this key exists, readers that have waited long come first
-- KEYS[5]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner id of the new read hold
-- ARGV[2]  lease in milliseconds; a longer TTL of the write hold is kept
-- ARGV[3]  owner id of the write hold
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
--
-- Reply    {0, server time}        granted; a retry gets the same reply
--          {2, server time}        the use-by has passed or is too far ahead
--          {3, server time, kind}  a key holds another kind of object
--          {4, server time}        the write hold does not exist
--
-- Cost     14 commands, O(1) and O(subscribers).
local lease = ARGV[2] + 0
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
if mode == 'write' and call('HEXISTS', KEYS[1], ARGV[3]) == 1 then
  -- HDEL comes first, because a server that is out of memory allows it, and then allows all further writes too.
  call('HDEL', KEYS[1], ARGV[3])
  call('HSET', KEYS[1], 'mode', 'read', ARGV[1], '1')
  local ttl = math.max(lease, call('PTTL', KEYS[1]))
  extend(KEYS[1], lease)
  call('SET', KEYS[2], '1', 'PX', ttl)
  call('UNLINK', KEYS[5])
  limit_reader_priority(KEYS[4])
  publish(KEYS[3], '${WAKE_ALL}')
  return {0, now}
end
-- This is a retry of a downgrade that has succeeded.
if mode == 'read' and call('HEXISTS', KEYS[1], ARGV[1]) == 1 and call('PTTL', KEYS[2]) > 0 then
  extend(KEYS[1], lease)
  extend(KEYS[2], lease)
  return {0, now}
end
return {4, now}
