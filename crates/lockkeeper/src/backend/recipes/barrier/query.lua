-- barrier/query: returns the state of a barrier. It changes nothing.
--
-- KEYS[1]  barrier       a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  participants  the participants of the barrier's current round, scored by lease expiry in milliseconds
--
-- Reply    {${DONE}, server time, parties, waiting, broken}  `parties` is 0 if there is no barrier; `broken` is 1 or 0
--          {${WRONG_KIND}, server time, kind}                a key holds another kind of object
--
-- Cost     16 commands, O(1).
local barrier, other = read_barrier()
if other then
  return {${WRONG_KIND}, now, other}
end
if not barrier then
  return {${DONE}, now, 0, 0, 0}
end

local nearest = next_expiry()
local has_expired_lease = nearest and nearest <= now_ms
if barrier.broken or has_expired_lease then
  return {${DONE}, now, barrier.parties, 0, 1}
end
return {${DONE}, now, barrier.parties, call('ZCARD', KEYS.participants), 0}
