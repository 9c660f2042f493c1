-- barrier/reset: breaks the current round if it has participants, and starts a new one.
--
-- KEYS[1]  barrier       a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  participants  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  channel       the signal channel
-- KEYS[4]  result        the result of this operation, stored under its idempotency key so that a retry finds it
--
-- ARGV[1]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[2]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[3]  parties       the new number of participants per round
--
-- Reply    {${DONE}, server time, 1}           done; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     about 22 commands, O(parties) and O(subscribers).
if ARGV.parties + 0 < 1 then
  return redis.error_reply('ERR bad arguments')
end

return idempotent(KEYS.result, function()
  local barrier, other = read_barrier()
  if other then
    return {${WRONG_KIND}, now, other}
  end

  if barrier then
    if not barrier.broken and call('ZCARD', KEYS.participants) > 0 then
      record_broken(barrier)
    end
    start_next_round(barrier)
    call('HSET', KEYS.barrier, 'parties', ARGV.parties)
  else
    create_barrier(ARGV.parties)
    call('PEXPIRE', KEYS.barrier, '${IDEMPOTENCY_TTL_MS}')
  end
  return 1
end)
