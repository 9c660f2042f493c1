--!df flags=allow-undeclared-keys
-- rwlock/release_read: releases a read hold (Redisson's layout). The hash then expires with the longest remaining hold.
-- If only expired readers remain, it is deleted and waiters are woken.
--
-- KEYS[1]  lock         a hash of `mode` and each holder's hold count
-- KEYS[2]  read_hold    the key of the read hold, whose TTL is its lease
-- KEYS[3]  hold_prefix  the prefix of the keys of all read holds
-- KEYS[4]  channel      the signal channel
--
-- ARGV[1]  owner        owner id
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         not held by this owner; its field, if any, is removed
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     about 12 commands, 2 more per other hold, and O(subscribers). With more than ${MAX_READ_HOLDS} holds none is
--          read, and the hash keeps its TTL. Works when the server is out of memory.
local mode, kind = mode_of(KEYS.lock)
if kind then
  return {${WRONG_KIND}, now, kind}
end
if not mode or call('HDEL', KEYS.lock, ARGV.owner) == 0 then
  return {${NOT_THERE}, now}
end
local was_held = call('PTTL', KEYS.read_hold) > 0
call('UNLINK', KEYS.read_hold)
local receivers = 0
if mode == 'read' or call('HLEN', KEYS.lock) == 1 then
  local left = longest_read_ttl(KEYS.lock, KEYS.hold_prefix)
  if left == 0 then
    call('UNLINK', KEYS.lock)
    receivers = publish(KEYS.channel, '${WAKE_ONE}')
  elseif left then
    call('PEXPIRE', KEYS.lock, left)
  end
end
return was_held and {${DONE}, now, receivers} or {${NOT_THERE}, now}
