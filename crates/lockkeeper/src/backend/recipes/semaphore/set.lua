-- semaphore/set: sets the total of a semaphore with leased permits, including the held ones.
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
-- ARGV[4]  total        the total
--
-- Reply    {${DONE}, server time, 1}           set; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     14 commands, 3 more if permits have expired, each O(log(held)), and O(subscribers).
local total = ARGV.total + 0
return change_permits(function(available)
  local more = available and total - available - call('ZCOUNT', KEYS.leased, 0, '+inf') or total
  available = call('INCRBY', KEYS.counter, integer(more))
  record_kind(ARGV.kind)
  if more > 0 then
    announce(available)
  end
  return 1
end)
