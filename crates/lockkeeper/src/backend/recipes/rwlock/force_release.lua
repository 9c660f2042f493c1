-- rwlock/force_release: releases all read holds or the write hold regardless of owner, and wakes waiters (Redisson's
-- layout). A lock in the other mode is not changed.
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the signal channel
-- KEYS[3]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  the mode: read or write
-- ARGV[2]  the message: ${WAKE_ONE} wakes one waiter per process, ${WAKE_ALL} wakes all
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             not held in that mode
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     6 commands, O(readers) and O(subscribers). The keys of read holds stay until they expire.
local mode, kind = mode_of(KEYS[1])
if kind then
  return {3, now, kind}
end
if mode ~= ARGV[1] then
  return {1, now}
end
call('UNLINK', KEYS[1], KEYS[3])
return {0, now, publish(KEYS[2], ARGV[2])}
