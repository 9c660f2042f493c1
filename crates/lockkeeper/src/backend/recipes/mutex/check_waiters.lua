-- mutex/check_waiters: reports whether the holder may continue its local hand-offs, because no other client waits
-- (Redisson's layout).
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  the signal channel
-- KEYS[3]  the queue; also the channel of all queued processes
-- KEYS[4]  the yield record for waiters outside the queue: "since until", in microseconds of server time
-- KEYS[5]  the fair queue: a list of owner ids, head first
--
-- ARGV[1]  owner id
--
-- Reply    {0, server time, 1}  this owner holds the lock, and no other client is known to wait
--          {0, server time, 0}  otherwise, or if a command was refused
--
-- Cost     at most 6 commands, each O(1). A late request is harmless, because it grants and renews nothing.
if pcall('HEXISTS', KEYS[1], ARGV[1]) ~= 1 or pcall('EXISTS', KEYS[3], KEYS[5]) ~= 0 then
  return {0, now, 0}
end
local subscribers = pcall('PUBSUB', 'NUMSUB', KEYS[2], KEYS[3])
if subscribers.err or subscribers[2] > subscribers[4] then
  return {0, now, 0}
end
local since = read_yield(KEYS[4])
if since and now < since + ${BLIND_YIELD_INTERVAL_US} then
  return {0, now, now < since and 1 or 0}
end

-- A refused `try` call leaves a trace only in an existing record. This one expires before it would cause a yield.
local record = integer(now + ${BLIND_YIELD_INTERVAL_US}) .. ' ' .. integer(now)
return {0, now, pcall('SET', KEYS[4], record, 'PX', ${BLIND_YIELD_INTERVAL_US} / 1000).ok and 1 or 0}
