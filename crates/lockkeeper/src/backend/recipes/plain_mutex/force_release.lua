-- plain_mutex/force_release: releases the mutex regardless of its owner, and wakes waiters (plain layout).
--
-- KEYS[1]  lock          a string with the owner id of the holder
-- KEYS[2]  channel       the signal channel
-- KEYS[3]  kind_record   which kind of semaphore or latch the counter belongs to
-- KEYS[4]  grant_record  "<first token> <number of tokens> <time of the grant>"
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         the lock was free
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     5 commands, 6 if the value is a number, O(1) and O(subscribers).
local kind = kind_of(KEYS.lock)
if kind == 'none' then
  return {${NOT_THERE}, now}
end
if kind ~= 'string' then
  return {${WRONG_KIND}, now, kind}
end

-- A number with a kind record is the counter of a semaphore or latch, and must stay.
kind = string.find(get_string(KEYS.lock), '^%-?%d+$') and kind_on_record(KEYS.kind_record)
if kind then
  return {${WRONG_KIND}, now, kind}
end

call('DEL', KEYS.lock, KEYS.grant_record)
return {${DONE}, now, publish(KEYS.channel, '${RELEASED}')}
