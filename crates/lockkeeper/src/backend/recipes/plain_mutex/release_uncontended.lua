-- plain_mutex/release_uncontended: releases this owner's hold if no waiter is on record (plain layout). In any other
-- case it declines, and the client then runs plain_mutex/release.
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the signal channel
-- KEYS[3]  the yield record: says for which waiters a free object is kept (turns/record.rs)
-- KEYS[4]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner id
--
-- Reply    receivers  released; `receivers` subscribers got the signal
--          -1         declined
--
-- Cost     4 commands, O(1) and O(subscribers). Works when the server is out of memory.
local is_holder = pcall('GETRANGE', KEYS[1], '0', '255') == ARGV[1]
if is_holder and pcall('EXISTS', KEYS[3]) == 0 and tonumber(pcall('DEL', KEYS[1], KEYS[4])) then
  return publish(KEYS[2], '0')
end
return -1
