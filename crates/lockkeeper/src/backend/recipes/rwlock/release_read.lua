--!df flags=allow-undeclared-keys
-- rwlock/release_read: releases a read hold (Redisson's layout). The hash then expires with the longest remaining hold.
-- If only expired readers remain, it is deleted and waiters are woken.
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the key of the read hold, whose TTL is its lease
-- KEYS[3]  the prefix of the keys of all read holds
-- KEYS[4]  the signal channel
--
-- ARGV[1]  owner id
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             not held by this owner; its field, if any, is removed
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     about 12 commands, 2 more per other hold, and O(subscribers). With more than ${MAX_READ_HOLDS} holds none is
--          read, and the hash keeps its TTL. Works when the server is out of memory.
local mode, kind = mode_of(KEYS[1])
if kind then
  return {3, now, kind}
end
if not mode or call('HDEL', KEYS[1], ARGV[1]) == 0 then
  return {1, now}
end
local was_held = call('PTTL', KEYS[2]) > 0
call('UNLINK', KEYS[2])
local receivers = 0
if mode == 'read' or call('HLEN', KEYS[1]) == 1 then
  local left = longest_read_ttl(KEYS[1], KEYS[3])
  if left == 0 then
    call('UNLINK', KEYS[1])
    receivers = publish(KEYS[4], '${WAKE_ONE}')
  elseif left then
    call('PEXPIRE', KEYS[1], left)
  end
end
return was_held and {0, now, receivers} or {1, now}
