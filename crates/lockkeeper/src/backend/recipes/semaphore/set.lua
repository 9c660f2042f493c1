-- semaphore/set: sets the total of a semaphore with leased permits, including the held ones.
--
-- KEYS[1]  the counter of available permits
-- KEYS[2]  the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the signal channel
-- KEYS[5]  the result of this operation, stored under its idempotency key so that a retry finds it
--
-- ARGV[1]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[2]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[3]  the kind of semaphore
-- ARGV[4]  the total
--
-- Reply    {0, server time, 1}     set; a retry gets the same reply and changes nothing
--          {2, server time}        the use-by has passed or is too far ahead
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     14 commands, 3 more if permits have expired, each O(log(held)), and O(subscribers).
local total = ARGV[4] + 0
return change_permits(function(available)
  local more = available and total - available - call('ZCOUNT', KEYS[2], 0, '+inf') or total
  available = call('INCRBY', KEYS[1], integer(more))
  record_kind(ARGV[3])
  if more > 0 then
    announce(available)
  end
  return 1
end)
