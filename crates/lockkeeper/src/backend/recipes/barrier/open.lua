-- barrier/open: opens the round after the last participant has run its action.
--
-- KEYS[1]  barrier       a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  participants  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  channel       the signal channel
-- KEYS[4]  seat          this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- ARGV[1]  participant   participant id
--
-- Reply    {${DONE}, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left`
--                                                                  milliseconds
--          {${DONE}, server time, ${OPENED}, round, index}         the round has opened
--          {${DONE}, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {${WRONG_KIND}, server time, kind}                      a key holds another kind of object
--
-- Cost     about 21 commands, O(parties) and O(subscribers).
local barrier, other = read_barrier()
if other then
  return {${WRONG_KIND}, now, other}
end

local ended, round, index = check_round(barrier, ARGV.participant)
if ended then
  return ended
end
if barrier.acting ~= ARGV.participant then
  return waiting_reply(round, index)
end

start_next_round(barrier)
return {${DONE}, now, ${OPENED}, round, index}
