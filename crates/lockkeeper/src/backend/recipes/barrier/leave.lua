-- barrier/leave: removes a participant. This breaks a round that has not opened yet.
--
-- KEYS[1]  barrier       a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  participants  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  channel       the signal channel
-- KEYS[4]  seat          this participant's seat, which records where it has arrived: "<round> <arrival index>"
--
-- Reply    {${DONE}, server time, ${OPENED}, round, index}  the round has opened
--          {${DONE}, server time, ${BROKEN}}                the round is broken or no longer on record
--          {${DONE}, server time, ${LEFT}}                  the participant has left
--          {${WRONG_KIND}, server time, kind}               a key holds another kind of object
--
-- Cost     15 commands, about 21 when it breaks the round, O(parties) and O(subscribers).
local barrier, other = read_barrier()
if other then
  return {${WRONG_KIND}, now, other}
end

local round, index = read_seat()
if not round then
  -- The participant's arrive request may still be on its way. It will find this seat, whose round counts as broken.
  call('SET', KEYS.seat, '${REVOKED_SEAT}', 'PX', '${IDEMPOTENCY_TTL_MS}')
  return {${DONE}, now, ${LEFT}}
end

local ended = end_of(barrier, round, index)
if ended then
  return ended
end

break_round(barrier)
return {${DONE}, now, ${LEFT}}
