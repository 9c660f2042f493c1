-- barrier/open: opens the round after the last participant has run its action.
--
-- KEYS[1]  the barrier: a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  the signal channel
-- KEYS[4]  this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- ARGV[1]  participant id
--
-- Reply    {0, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left` milliseconds
--          {0, server time, ${OPENED}, round, index}         the round has opened
--          {0, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {3, server time, kind}                            a key holds another kind of object
--
-- Cost     about 21 commands, O(parties) and O(subscribers).
local barrier, other = read_barrier()
if other then
  return {3, now, other}
end
local ended, round, index = check_round(barrier, ARGV[1])
if ended then
  return ended
end
if barrier.acting ~= ARGV[1] then
  return waiting_reply(round, index)
end
start_next_round(barrier)
return {0, now, ${OPENED}, round, index}
