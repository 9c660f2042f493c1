-- barrier/arrive: adds a participant to the current round. The last participant opens the round, unless it must first
-- run an action. In that case it opens the round later, with barrier/open.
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
-- ARGV[5]  parties       the number of participants per round
-- ARGV[6]  acts          1 if the participant runs an action when it arrives last, else 0
--
-- Reply    {${DONE}, server time, ${WAITING}, round, index, left}  waiting; the next lease expires in `left`
--                                                                  milliseconds
--          {${DONE}, server time, ${ACTING}, round, index}         arrived last, and must run its action
--          {${DONE}, server time, ${OPENED}, round, index}         the round has opened
--          {${DONE}, server time, ${BROKEN}}                       the round is broken or no longer on record
--          {${DONE}, server time, ${OTHER_PARTIES}, parties}       the barrier has another number of participants
--          {${DONE}, server time, ${FULL}, left}                   the round is full and its action is running; arrive
--                                                                  again
--          {${LATE}, server time}                                  the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}                      a key holds another kind of object
--
-- Cost     about 26 commands, O(log(parties)) and O(subscribers). Opening the round deletes KEYS.participants.
local participant = ARGV.participant
local lease = ARGV.lease + 0
local parties = ARGV.parties + 0
if parties < 1 or lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end

local barrier, other = read_barrier()
if other then
  return {${WRONG_KIND}, now, other}
end

-- A participant that already has a seat is retrying.
if read_seat() then
  return heartbeat(barrier, participant, lease)
end
if barrier and barrier.parties ~= parties then
  return {${DONE}, now, ${OTHER_PARTIES}, barrier.parties}
end

barrier = barrier or create_barrier(ARGV.parties)
extend(KEYS.barrier, integer(lease + ${BARRIER_IDLE_TTL}))
break_if_expired(barrier)
if barrier.broken then
  return {${DONE}, now, ${BROKEN}}
end
if barrier.acting and call('ZSCORE', KEYS.participants, barrier.acting) then
  return {${DONE}, now, ${FULL}, next_expiry() - now_ms}
end

local round = barrier.round
local index = call('ZCARD', KEYS.participants)
call('SET', KEYS.seat, integer(round) .. ' ' .. index, 'PX', integer(lease + ${IDEMPOTENCY_TTL_MS}))

local nearest = next_expiry()
extend_lease(participant, lease)
if index + 1 < parties or ARGV.acts == '1' then
  if nearest and next_expiry() < nearest then
    -- This lease expires before all others. They time their polls by the earliest expiry, so they must learn the new
    -- one.
    publish(KEYS.channel, '${ROUND_CHANGED}')
  end
  if index + 1 < parties then
    return waiting_reply(round, index)
  end
  call('HSET', KEYS.barrier, 'acting', participant)
  return {${DONE}, now, ${ACTING}, round, index}
end

start_next_round(barrier)
return {${DONE}, now, ${OPENED}, round, index}
