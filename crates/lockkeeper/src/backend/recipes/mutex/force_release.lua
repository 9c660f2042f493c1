-- mutex/force_release: releases the mutex regardless of its owner, and wakes waiters (Redisson's layout).
--
-- KEYS[1]  lock        a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record
-- KEYS[2]  channel     the signal channel
-- KEYS[3]  fair_queue  a list of owner ids, head first
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         the lock was free
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     7 commands, 4 more if the lock has no expiry, O(1) and O(subscribers).
local kind = kind_of(KEYS.lock)
if kind == 'none' then
  return {${NOT_THERE}, now}
end
if kind ~= 'hash' then
  return {${WRONG_KIND}, now, kind}
end
if call('PTTL', KEYS.lock) == -1 and is_data(KEYS.lock) then
  return {${WRONG_KIND}, now, kind}
end

call('UNLINK', KEYS.lock)
return {${DONE}, now, signal(KEYS.channel, KEYS.fair_queue, '${RELEASED}')}
