-- plain_mutex/force_release: releases the mutex regardless of its owner, and wakes waiters (plain layout).
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the signal channel
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             the lock was free
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     5 commands, 6 if the value is a number, O(1) and O(subscribers).
local kind = kind_of(KEYS[1])
if kind == 'none' then
  return {1, now}
end
if kind ~= 'string' then
  return {3, now, kind}
end
-- A number with a kind record is the counter of a semaphore or latch, and must stay.
kind = string.find(get_string(KEYS[1]), '^%-?%d+$') and kind_on_record(KEYS[3])
if kind then
  return {3, now, kind}
end
call('DEL', KEYS[1], KEYS[4])
return {0, now, publish(KEYS[2], '0')}
