-- semaphore/remove: deletes a semaphore and its held permits. Like Redisson's delete, it does not publish that.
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
--
-- Reply    {${DONE}, server time, result}      1 if it existed, else 0; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     9 commands, each O(1) apart from the deletion.
return change_permits(function(available)
  call('UNLINK', KEYS.counter, KEYS.leased, KEYS.kind_record)
  return available and 1 or 0
end)
