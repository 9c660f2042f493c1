-- latch/set_count: sets the count of a latch that has none, and publishes that it is closed.
--
-- KEYS[1]  counter      the latch: a counter that exists only while it is positive
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  channel      the signal channel
-- KEYS[5]  result       the result of this operation, stored under its idempotency key so that a retry finds it
--
-- ARGV[1]  use_by       the server time in microseconds after which this request has no effect
-- ARGV[2]  timeout      of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[3]  count        the count
--
-- Reply    {${DONE}, server time, result}      1 if set, else 0; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     10 commands when set, O(1) and O(subscribers).
local wanted = ARGV.count + 0
if wanted < 0 then
  return redis.error_reply('ERR bad arguments')
end

return change_count(function(count)
  if count > 0 or wanted == 0 then
    return 0
  end

  call('SET', KEYS.counter, ARGV.count)
  record_kind('latch')
  publish(KEYS.channel, '${CLOSED_MESSAGE}')
  return 1
end)
