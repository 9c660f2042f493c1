-- plain_mutex/release_uncontended: releases this owner's hold if no waiter is on record (plain layout). In any other
-- case it declines, and the client then runs plain_mutex/release.
--
-- KEYS[1]  lock          a string with the owner id of the holder
-- KEYS[2]  channel       the signal channel
-- KEYS[3]  yield_record  says for which waiters a free object is kept (turns/record.rs)
-- KEYS[4]  grant_record  "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner         owner id
--
-- Reply    receivers    released; `receivers` subscribers got the signal
--          ${DECLINED}  declined
--
-- Cost     4 commands, O(1) and O(subscribers). Works when the server is out of memory.
local is_holder = pcall('GETRANGE', KEYS.lock, '0', '255') == ARGV.owner
if is_holder and pcall('EXISTS', KEYS.yield_record) == 0 and tonumber(pcall('DEL', KEYS.lock, KEYS.grant_record)) then
  return publish(KEYS.channel, '${RELEASED}')
end
return ${DECLINED}
