-- semaphore/try_set: creates a semaphore unless it exists.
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
-- ARGV[4]  the number of permits
-- ARGV[5]  TTL of the semaphore in milliseconds, or empty for no expiry
--
-- Reply    {0, server time, result}  1 if created, else 0; a retry gets the same reply and changes nothing
--          {2, server time}          the use-by has passed or is too far ahead
--          {3, server time, kind}    a key holds another kind of object
--
-- Cost     11 commands when created, each O(1), and O(subscribers).
local permits = ARGV[4] + 0
return change_permits(function(available)
  if available then
    -- Clients call this when they start, which keeps the kind record alive.
    refresh_kind(ARGV[3])
    return 0
  end
  if ARGV[5] == '' then
    call('SET', KEYS[1], ARGV[4])
  else
    call('SET', KEYS[1], ARGV[4], 'PX', ARGV[5])
  end
  record_kind(ARGV[3])
  announce(permits)
  return 1
end)
