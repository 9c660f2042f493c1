-- semaphore/remove: deletes a semaphore and its held permits. Like Redisson's delete, it does not publish that.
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
-- Reply    {0, server time, result}  1 if it existed, else 0; a retry gets the same reply and changes nothing
--          {2, server time}          the use-by has passed or is too far ahead
--          {3, server time, kind}    a key holds another kind of object
--
-- Cost     9 commands, each O(1) apart from the deletion.
return change_permits(function(available)
  call('UNLINK', KEYS[1], KEYS[2], KEYS[3])
  return available and 1 or 0
end)
