-- plain_mutex/release: releases this owner's hold, and wakes all waiters (plain layout).
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the signal channel
-- KEYS[3]  the yield record: says for which waiters a free object is kept (turns/record.rs)
-- KEYS[4]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner id
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             not held by this owner
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     6 commands, O(1) and O(subscribers). Works when the server is out of memory.
local holder = pcall('GETRANGE', KEYS[1], '0', '255')
if holder == ARGV[1] then
  call('DEL', KEYS[1], KEYS[4])
  start_yield(KEYS[3])
  return {0, now, publish(KEYS[2], '0')}
end
if type(holder) == 'table' then
  return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
end
return {1, now}
