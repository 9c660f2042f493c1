-- semaphore/drain: removes all available permits.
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
--
-- Reply    {0, server time, result}  the number removed; a retry gets the same reply and changes nothing
--          {2, server time}          the use-by has passed or is too far ahead
--          {3, server time, kind}    a key holds another kind of object
--
-- Cost     12 commands, 3 more if permits have expired, each O(log(held)).
return change_permits(function(available)
  local taken = math.max(available or 0, 0)
  if taken > 0 then
    call('DECRBY', KEYS[1], taken)
    refresh_kind(ARGV[3])
  end
  return taken
end)
