-- barrier/leave: removes a participant. This breaks a round that has not opened yet.
--
-- KEYS[1]  the barrier: a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  the signal channel
-- KEYS[4]  this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- Reply    {0, server time, ${OPENED}, round, index}  the round has opened
--          {0, server time, ${BROKEN}}                the round is broken or no longer on record
--          {0, server time, ${LEFT}}                  the participant has left
--          {3, server time, kind}                     a key holds another kind of object
--
-- Cost     15 commands, about 21 when it breaks the round, O(parties) and O(subscribers).
local barrier, other = read_barrier()
if other then
  return {3, now, other}
end
local round, index = read_seat()
if not round then
  -- The participant's arrive request may still be on its way. It will find this seat, whose round counts as broken.
  call('SET', KEYS[4], '${REVOKED_SEAT}', 'PX', '${IDEMPOTENCY_TTL}')
  return {0, now, ${LEFT}}
end
local ended = end_of(barrier, round, index)
if ended then
  return ended
end
break_round(barrier)
return {0, now, ${LEFT}}
