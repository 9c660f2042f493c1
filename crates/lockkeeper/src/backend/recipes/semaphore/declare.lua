-- semaphore/declare: stores a declared total as an acquire does, but takes no permit.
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
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object, or the total would replace a number
--                                              that is not known to be a semaphore's
--
-- Cost     about 12 commands, each O(log(held)), and O(subscribers).
local total = ARGV.total + 0
return idempotent(KEYS.result, function()
  local before, other = read_available(ARGV.kind)
  local available = not other and declare(total, before)
  if not available then
    return {${WRONG_KIND}, now, other or 'number'}
  end

  if not before or available > before then
    announce(available)
  end
  return 1
end)
