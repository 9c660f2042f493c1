-- barrier/heartbeat: renews a participant's lease, and returns the state of its round.
--
-- KEYS[1]  barrier       a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  participants  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  channel       the signal channel
-- KEYS[4]  seat          this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- ARGV[1]  participant   participant id
-- ARGV[2]  lease         in milliseconds
-- ARGV[3]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[4]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    {${DONE}, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left`
--                                                                  milliseconds
--          {${DONE}, server time, ${ACTING}, round, index}         arrived last, and must run its action
--          {${DONE}, server time, ${OPENED}, round, index}         the round has opened
--          {${DONE}, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {${LATE}, server time}                                  the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}                      a key holds another kind of object
--
-- Cost     about 22 commands, O(log(parties)).
local lease = ARGV.lease + 0
if lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end

local barrier, other = read_barrier()
return other and {${WRONG_KIND}, now, other} or heartbeat(barrier, ARGV.participant, lease)
