-- mutex/release: releases this owner's hold, and removes its queue entry (Redisson's layout). If possible, the lock is
-- handed off to the first entry of the queue without being free in between. Otherwise all waiters are woken.
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the signal channel
-- KEYS[3]  the queue; also the prefix of the process channels
-- KEYS[4]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[5]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[6]  the yield record: says for which waiters a free object is kept (turns/record.rs)
-- KEYS[7]  the fair queue: a list of owner ids, head first
--
-- ARGV[1]  owner id
-- ARGV[2]  the owner's queue entry, "<ttl> <tokens> <owner id>", or empty
-- ARGV[3]  1 if the client has already ended the hold with HDEL, so that the script only serves the waiters; else 0
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal, 0 after a hand-off
--          {1, server time}             not held by this owner
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     4 commands without waiters, O(1) and O(subscribers); about 15 for a hand-off, O(log(waiters)). Works when
--          the server is out of memory.
local has_entry = ARGV[2] ~= ''
if has_entry then
  pcall('ZREM', KEYS[3], ARGV[2])
end
local was_held, removed = end_hold(KEYS[1], ARGV[1])
if was_held or ARGV[3] == '1' and call('EXISTS', KEYS[1]) == 0 then
  if pcall('EXISTS', KEYS[3], KEYS[6], KEYS[7]) == 0 then
    return {0, now, publish(KEYS[2], '0')}
  end
  local message = hand_off()
  return {0, now, message and signal(KEYS[2], KEYS[7], message) or 0}
end

if is_failure(removed) then
  return removed
end
local kind = kind_of(KEYS[1])
if kind ~= 'none' and kind ~= 'hash' then
  return {3, now, kind}
end
if kind == 'none' and has_entry then
  -- The waiter that leaves may have been the only one that was told of the free lock, so the next one must retry.
  notify_head(yield_left(KEYS[6]) or 0)
end
return {1, now}
