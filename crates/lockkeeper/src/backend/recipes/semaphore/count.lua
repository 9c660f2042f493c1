-- semaphore/count: returns the numbers of available and held permits. It changes nothing.
--
-- KEYS[1]  counter      the counter of available permits
-- KEYS[2]  leased       the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
--
-- ARGV[1]  kind         the kind of semaphore
--
-- Reply    {${DONE}, server time, available, held}  expired permits count as available
--          {${WRONG_KIND}, server time, kind}       a key holds another kind of object
--
-- Cost     7 commands, each O(log(held)).
local available, other = read_available(ARGV.kind)
if other then
  return {${WRONG_KIND}, now, other}
end
if not available then
  return {${DONE}, now, 0, 0}
end

local expired = call('ZCOUNT', KEYS.leased, 0, now_ms)
return {${DONE}, now, available + expired, call('ZCARD', KEYS.leased) - expired}
