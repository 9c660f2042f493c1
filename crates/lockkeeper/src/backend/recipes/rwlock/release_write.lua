--!df flags=allow-undeclared-keys
-- rwlock/release_write: releases the write hold or withdraws a write intent, and wakes the waiters that can proceed
-- (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the prefix of the keys of all read holds
-- KEYS[3]  the signal channel
-- KEYS[4]  the write intents: a sorted set of waiting writers, scored by expiry
-- KEYS[5]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner id
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             not held by this owner, which no longer waits
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     about 10 commands, O(1) and O(subscribers), and 2 per read hold of a Redisson writer, up to
--          ${MAX_READ_HOLDS}. Works when the server is out of memory.
local mode, kind = mode_of(KEYS[1])
if kind then
  return {3, now, kind}
end
local had_intent = pcall('ZREM', KEYS[4], ARGV[1]) == 1
if mode ~= 'write' or call('HEXISTS', KEYS[1], ARGV[1]) == 0 then
  if had_intent and mode ~= 'write' and intent_left(KEYS[4]) == 0 then
    publish(KEYS[3], '${WAKE_ALL}')
  end
  return {1, now}
end
call('UNLINK', KEYS[5])
-- A Redisson writer can also have read holds. If so, the hash stays for them, in read mode.
local left = 0
if call('HLEN', KEYS[1]) > 2 then
  left = longest_read_ttl(KEYS[1], KEYS[2], ARGV[1])
end
if left == 0 then
  call('UNLINK', KEYS[1])
else
  call('HSET', KEYS[1], 'mode', 'read')
  call('HDEL', KEYS[1], ARGV[1])
  if left then
    call('PEXPIRE', KEYS[1], left)
  end
end
return {0, now, publish(KEYS[3], '${WAKE_ALL}')}
