-- semaphore/drain: removes all available permits.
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
-- Reply    {${DONE}, server time, result}      the number removed; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     12 commands, 3 more if permits have expired, each O(log(held)).
return change_permits(function(available)
  local taken = math.max(available or 0, 0)
  if taken > 0 then
    call('DECRBY', KEYS.counter, taken)
    refresh_kind(ARGV.kind)
  end
  return taken
end)
