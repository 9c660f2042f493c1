-- barrier/heartbeat: renews a participant's lease, and returns the state of its round.
--
-- KEYS[1]  the barrier: a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  the signal channel
-- KEYS[4]  this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- ARGV[1]  participant id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[4]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
--
-- Reply    {0, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left` milliseconds
--          {0, server time, ${ACTING}, round, index}         arrived last, and must run its action
--          {0, server time, ${OPENED}, round, index}         the round has opened
--          {0, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {2, server time}                                  the use-by has passed or is too far ahead
--          {3, server time, kind}                            a key holds another kind of object
--
-- Cost     about 22 commands, O(log(parties)).
local lease = ARGV[2] + 0
if lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[3], ARGV[4]) then
  return {2, now}
end
local barrier, other = read_barrier()
return other and {3, now, other} or heartbeat(barrier, ARGV[1], lease)
