-- latch/await: returns the count of a latch to a waiter. If the latch has ended since the waiter last saw it closed,
-- the reply says how instead, even if the latch has been set again.
--
-- KEYS[1]  the latch: a counter that exists only while it is positive
-- KEYS[2]  the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the end record: how and when the latch last ended
--
-- ARGV[1]  the server time in microseconds at which the waiter last saw the latch closed; 0 if it never did
--
-- Reply    {0, server time, count, PTTL}           closed
--          {0, server time, ${LATCH_OPENED}, -1}   open, or opened since then and set again
--          {0, server time, ${LATCH_REMOVED}, -1}  removed since then
--          {0, server time, ${LATCH_GONE}, -1}     gone, but not ended by a script of Lockkeeper
--          {3, server time, kind}                  a key holds another kind of object
--
-- Cost     8 commands, O(1).
local since = ARGV[1] + 0
local count, other = read_count()
if other then
  return {3, now, other}
end
if since > 0 then
  local how, at = string.match(string_or_empty(KEYS[4]), '^(%a+) (%d+)$')
  local ended = how == 'open' and ${LATCH_OPENED} or how == 'removed' and ${LATCH_REMOVED}
  if ended and tonumber(at) > since then
    count = ended
  elseif count == 0 then
    count = ${LATCH_GONE}
  end
end
return {0, now, count, count > 0 and call('PTTL', KEYS[1]) or -1}
