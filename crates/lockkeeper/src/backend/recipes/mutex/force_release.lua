-- mutex/force_release: releases the mutex regardless of its owner, and wakes waiters (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the signal channel
-- KEYS[3]  the fair queue: a list of owner ids, head first
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             the lock was free
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     7 commands, 4 more if the lock has no expiry, O(1) and O(subscribers).
local kind = kind_of(KEYS[1])
if kind == 'none' then
  return {1, now}
end
if kind ~= 'hash' or call('PTTL', KEYS[1]) == -1 and is_data(KEYS[1]) then
  return {3, now, kind}
end
call('UNLINK', KEYS[1])
return {0, now, signal(KEYS[2], KEYS[3], '0')}
