-- latch/await: returns the count of a latch to a waiter. If the latch has ended since the waiter last saw it closed,
-- the reply says how instead, even if the latch has been set again.
--
-- KEYS[1]  counter      the latch: a counter that exists only while it is positive
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  end_record   how and when the latch last ended
--
-- ARGV[1]  since        the server time in microseconds at which the waiter last saw the latch closed; 0 if it never
--                       did
--
-- Reply    {${DONE}, server time, count, PTTL}           closed
--          {${DONE}, server time, ${LATCH_OPENED}, -1}   open, or opened since then and set again
--          {${DONE}, server time, ${LATCH_REMOVED}, -1}  removed since then
--          {${DONE}, server time, ${LATCH_GONE}, -1}     gone, but not ended by a script of Lockkeeper
--          {${WRONG_KIND}, server time, kind}            a key holds another kind of object
--
-- Cost     8 commands, O(1).
local since = ARGV.since + 0
local count, other = read_count()
if other then
  return {${WRONG_KIND}, now, other}
end

if since > 0 then
  local how, at = string.match(string_or_empty(KEYS.end_record), '^(%a+) (%d+)$')
  local has_ended_since = at and tonumber(at) > since
  if has_ended_since and how == 'open' then
    count = ${LATCH_OPENED}
  elseif has_ended_since and how == 'removed' then
    count = ${LATCH_REMOVED}
  elseif count == 0 then
    count = ${LATCH_GONE}
  end
end

return {${DONE}, now, count, count > 0 and call('PTTL', KEYS.counter) or -1}
