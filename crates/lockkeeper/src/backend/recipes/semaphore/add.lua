-- semaphore/add: adds or removes permits. The count may become negative. A missing semaphore counts as 0.
--
-- KEYS[1]  counter      the counter of available permits
-- KEYS[2]  leased       the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  channel      the signal channel
-- KEYS[5]  result       the result of this operation, stored under its idempotency key so that a retry finds it
--
-- ARGV[1]  use_by       the server time in microseconds after which this request has no effect
-- ARGV[2]  timeout      of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[3]  kind         the kind of semaphore
-- ARGV[4]  permits      the number of permits to add; negative to remove
-- ARGV[5]  must_exist   1 if the semaphore must exist
--
-- Reply    {${DONE}, server time, result}      1 if done, 0 if it does not exist; a retry gets the same reply and
--                                              changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--          PERMITSRANGE                        the sum would be out of range; nothing is changed
--
-- Cost     11 commands, 3 more if permits have expired, each O(log(held)), and O(subscribers).
local more = ARGV.permits + 0
return change_permits(function(available)
  if not available and ARGV.must_exist == '1' then
    return 0
  end
  if math.abs((available or 0) + more) >= ${NUMBER_LIMIT} then
    return redis.error_reply('PERMITSRANGE ${OUT_OF_RANGE}')
  end

  available = call('INCRBY', KEYS.counter, ARGV.permits)
  record_kind(ARGV.kind)
  if more > 0 then
    announce(available)
  end
  return 1
end)
