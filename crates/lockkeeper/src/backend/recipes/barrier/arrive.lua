-- barrier/arrive: adds a participant to the current round. The last participant opens the round, unless it must first
-- run an action. In that case it opens the round later, with barrier/open.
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
-- ARGV[5]  the number of participants per round
-- ARGV[6]  1 if the participant runs an action when it arrives last, else 0
--
-- Reply    {0, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left` milliseconds
--          {0, server time, ${ACTING}, round, index}         arrived last, and must run its action
--          {0, server time, ${OPENED}, round, index}         the round has opened
--          {0, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {0, server time, ${OTHER_PARTIES}, parties}       the barrier has another number of participants
--          {0, server time, ${FULL}, left}                   the round is full and its action is running; arrive again
--          {2, server time}                                  the use-by has passed or is too far ahead
--          {3, server time, kind}                            a key holds another kind of object
--
-- Cost     about 26 commands, O(log(parties)) and O(subscribers). Opening the round deletes KEYS[2].
local participant, lease, parties = ARGV[1], ARGV[2] + 0, ARGV[5] + 0
if parties < 1 or lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[3], ARGV[4]) then
  return {2, now}
end
local barrier, other = read_barrier()
if other then
  return {3, now, other}
end
-- A participant that already has a seat is retrying.
if read_seat() then
  return heartbeat(barrier, participant, lease)
end
if barrier and barrier.parties ~= parties then
  return {0, now, ${OTHER_PARTIES}, barrier.parties}
end
barrier = barrier or create_barrier(ARGV[5])
extend(KEYS[1], integer(lease + ${BARRIER_IDLE_TTL}))
break_if_expired(barrier)
if barrier.broken then
  return {0, now, ${BROKEN}}
end
if barrier.acting and call('ZSCORE', KEYS[2], barrier.acting) then
  return {0, now, ${FULL}, next_expiry() - now_ms}
end
local round, index = barrier.round, call('ZCARD', KEYS[2])
call('SET', KEYS[4], integer(round) .. ' ' .. index, 'PX', integer(lease + ${IDEMPOTENCY_TTL}))
local nearest = next_expiry()
extend_lease(participant, lease)
if index + 1 < parties or ARGV[6] == '1' then
  if nearest and next_expiry() < nearest then
    -- This lease expires before all others. They time their polls by the earliest expiry, so they must learn the new
    -- one.
    publish(KEYS[3], '0')
  end
  if index + 1 < parties then
    return waiting_reply(round, index)
  end
  call('HSET', KEYS[1], 'acting', participant)
  return {0, now, ${ACTING}, round, index}
end
start_next_round(barrier)
return {0, now, ${OPENED}, round, index}
