-- latch/remove: deletes a latch whatever its count, and publishes that it is not open.
--
-- KEYS[1]  counter      the latch: a counter that exists only while it is positive
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  channel      the signal channel
-- KEYS[5]  result       the result of this operation, stored under its idempotency key so that a retry finds it
-- KEYS[6]  end_record   how and when the latch last ended
--
-- ARGV[1]  use_by       the server time in microseconds after which this request has no effect
-- ARGV[2]  timeout      of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    {${DONE}, server time, result}      1 if it existed, else 0; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     8 commands, 11 if it existed, O(1) and O(subscribers).
return change_count(function(count)
  if count == 0 then
    return 0
  end
  end_latch('removed', '${CLOSED_MESSAGE}')
  return 1
end)
