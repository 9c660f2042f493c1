-- fair_mutex/force_release: releases the fair mutex regardless of its owner, and wakes waiters.
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  the fair queue: a list of owner ids, head first
-- KEYS[3]  the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[4]  the signal channel; also the prefix of each waiter's channel
--
-- Reply    {0, server time, receivers}  released
--          {1, server time}             the lock was free
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     about 9 commands, O(1) and O(subscribers). The token record stays, so tokens keep rising.
local kind = kind_of(KEYS[1])
if kind ~= 'none' and kind ~= 'hash' or kind == 'hash' and call('PTTL', KEYS[1]) == -1 and is_data(KEYS[1]) then
  return {3, now, kind}
end
local wrong_kind = prune_queue(KEYS[2], KEYS[3])
if wrong_kind then
  return wrong_kind
end
if call('UNLINK', KEYS[1]) == 0 then
  return {1, now}
end
return {0, now, signal(KEYS[4], KEYS[2], '0')}
