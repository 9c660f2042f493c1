-- mutex/release: releases this owner's hold, and removes its queue entry (Redisson's layout). The lock is handed off to
-- the head of the queue without being free in between, or else all waiters are woken.
--
-- KEYS[1]  the lock: a hash of the owner id, whose value is 1, and its grant record
-- KEYS[2]  the signal channel
-- KEYS[3]  the queue; also the prefix of the process channels
-- KEYS[4]  the clock key: a sorted set of the last tokens
-- KEYS[5]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[6]  the yield record
-- KEYS[7]  the fair queue: a list of owner ids, head first
--
-- ARGV[1]  owner id
-- ARGV[2]  the owner's queue entry, "ttl tokens owner", or empty
-- ARGV[3]  1 if HDEL has just ended the hold, so that only its waiters are left to serve, else 0
--
-- Reply    {0, server time, receivers}  released; 0 receivers after a hand-off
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
  -- This waiter may have been the only one that was notified of the free lock.
  notify_head(yield_left(KEYS[6]) or 0)
end
return {1, now}
