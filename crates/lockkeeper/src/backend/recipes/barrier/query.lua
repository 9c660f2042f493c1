-- barrier/query: returns the state of a barrier. It changes nothing.
--
-- KEYS[1]  the barrier: a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  the participants of the barrier's current round, scored by lease expiry in milliseconds
--
-- Reply    {0, server time, parties, waiting, broken}  `parties` is 0 if there is no barrier; `broken` is 1 or 0
--          {3, server time, kind}                      a key holds another kind of object
--
-- Cost     16 commands, O(1).
local barrier, other = read_barrier()
if other then
  return {3, now, other}
end
if not barrier then
  return {0, now, 0, 0, 0}
end
local nearest = next_expiry()
if barrier.broken or nearest and nearest <= now_ms then
  return {0, now, barrier.parties, 0, 1}
end
return {0, now, barrier.parties, call('ZCARD', KEYS[2]), 0}
