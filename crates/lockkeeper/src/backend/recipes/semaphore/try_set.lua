-- semaphore/try_set: creates a semaphore unless it exists.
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
-- ARGV[4]  permits      the number of permits
-- ARGV[5]  ttl          TTL of the semaphore in milliseconds, or empty for no expiry
--
-- Reply    {${DONE}, server time, result}      1 if created, else 0; a retry gets the same reply and changes nothing
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     11 commands when created, each O(1), and O(subscribers).
local permits = ARGV.permits + 0
return change_permits(function(available)
  if available then
    -- Clients call this when they start, which keeps the kind record alive.
    refresh_kind(ARGV.kind)
    return 0
  end

  if ARGV.ttl == '' then
    call('SET', KEYS.counter, ARGV.permits)
  else
    call('SET', KEYS.counter, ARGV.permits, 'PX', ARGV.ttl)
  end
  record_kind(ARGV.kind)
  announce(permits)
  return 1
end)
