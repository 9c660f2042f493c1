-- plain_mutex/release: releases this owner's hold, and wakes all waiters (plain layout).
--
-- KEYS[1]  lock          a string with the owner id of the holder
-- KEYS[2]  channel       the signal channel
-- KEYS[3]  yield_record  says for which waiters a free object is kept (turns/record.rs)
-- KEYS[4]  grant_record  "<first token> <number of tokens> <time of the grant>"
-- KEYS[5]  note          the note of a detached hold; left out for any other
--
-- ARGV[1]  owner         owner id
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         not held by this owner
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     6 commands, O(1) and O(subscribers). Works when the server is out of memory.
local holder = pcall('GETRANGE', KEYS.lock, '0', '255')
if holder == ARGV.owner then
  call('DEL', KEYS.lock, KEYS.grant_record)
  if KEYS.note then
    call('DEL', KEYS.note)
  end
  start_yield(KEYS.yield_record)
  return {${DONE}, now, publish(KEYS.channel, '${RELEASED}')}
end

if type(holder) == 'table' then
  return is_failure(holder) and holder or {${WRONG_KIND}, now, kind_of(KEYS.lock)}
end
if KEYS.note then
  replicate_absence(KEYS.note)
end
return {${NOT_THERE}, now}
