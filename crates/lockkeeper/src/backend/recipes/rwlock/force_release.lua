-- rwlock/force_release: releases all read holds or the write hold regardless of owner, and wakes waiters (Redisson's
-- layout). A lock in the other mode is not changed.
--
-- KEYS[1]  lock          a hash of `mode` and each holder's hold count
-- KEYS[2]  channel       the signal channel
-- KEYS[3]  grant_record  "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  mode          read or write
-- ARGV[2]  message       ${WAKE_ONE} wakes one waiter per process, ${WAKE_ALL} wakes all
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         not held in that mode
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     6 commands, O(readers) and O(subscribers). The keys of read holds stay until they expire.
local mode, kind = mode_of(KEYS.lock)
if kind then
  return {${WRONG_KIND}, now, kind}
end
if mode ~= ARGV.mode then
  return {${NOT_THERE}, now}
end

call('UNLINK', KEYS.lock, KEYS.grant_record)
return {${DONE}, now, publish(KEYS.channel, ARGV.message)}
