-- semaphore/count: returns the numbers of available and held permits. It changes nothing.
--
-- KEYS[1]  the counter of available permits
-- KEYS[2]  the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
--
-- ARGV[1]  the kind of semaphore
--
-- Reply    {0, server time, available, held}  expired permits count as available
--          {3, server time, kind}             a key holds another kind of object
--
-- Cost     7 commands, each O(log(held)).
local available, other = read_available(ARGV[1])
if other then
  return {3, now, other}
end
if not available then
  return {0, now, 0, 0}
end
local expired = call('ZCOUNT', KEYS[2], 0, now_ms)
return {0, now, available + expired, call('ZCARD', KEYS[2]) - expired}
