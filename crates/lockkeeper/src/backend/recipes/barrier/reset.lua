-- barrier/reset: breaks the current round if it has participants, and starts a new one.
--
-- KEYS[1]  the barrier: a hash of `mode`, the number of participants, the current round and the broken rounds
-- KEYS[2]  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[3]  the signal channel
-- KEYS[4]  the result of this operation, stored under its idempotency key so that a retry finds it
--
-- ARGV[1]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[2]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[3]  the new number of participants per round
--
-- Reply    {0, server time, 1}     done; a retry gets the same reply and changes nothing
--          {2, server time}        the use-by has passed or is too far ahead
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     about 22 commands, O(parties) and O(subscribers).
if ARGV[3] + 0 < 1 then
  return redis.error_reply('ERR bad arguments')
end
return idempotent(KEYS[4], function()
  local barrier, other = read_barrier()
  if other then
    return {3, now, other}
  end
  if barrier then
    if not barrier.broken and call('ZCARD', KEYS[2]) > 0 then
      record_broken(barrier)
    end
    start_next_round(barrier)
    call('HSET', KEYS[1], 'parties', ARGV[3])
  else
    create_barrier(ARGV[3])
    call('PEXPIRE', KEYS[1], '${IDEMPOTENCY_TTL}')
  end
  return 1
end)
