-- fair_mutex/release: releases this owner's hold, removes it from the queue, and wakes waiters if the lock is free.
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  the fair queue: a list of owner ids, head first
-- KEYS[3]  the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[4]  the signal channel; also the prefix of each waiter's channel
--
-- ARGV[1]  owner id
--
-- Reply    {0, server time, receivers}  released
--          {1, server time}             not held by this owner, which no longer waits
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     about 13 commands. Timed-out heads and the waiters behind this owner cost as in fair_mutex/acquire.
local kind = kind_of(KEYS[1])
if kind ~= 'none' and kind ~= 'hash' then
  return {3, now, kind}
end
local wrong_kind = prune_queue(KEYS[2], KEYS[3])
if wrong_kind then
  return wrong_kind
end
local ours = call('HDEL', KEYS[1], ARGV[1]) == 1
local left = call('PTTL', KEYS[1])
dequeue(KEYS[2], KEYS[3], ARGV[1], nil, math.max(0, left))
local receivers = left == -2 and signal(KEYS[4], KEYS[2], '0') or 0
return ours and {0, now, receivers} or {1, now}
