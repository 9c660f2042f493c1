-- plain_mutex/release_to_queue: releases this owner's hold, and removes its queue entry (plain layout). If the lock is
-- then free, it is handed off to the head of the queue, or else all waiters are woken.
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  the signal channel
-- KEYS[3]  the queue; also the channel of all queued processes, and the prefix of their process channels
-- KEYS[4]  our token record: "token", or "last first size"
-- KEYS[5]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[6]  the yield record for waiters outside the queue: "since until", in microseconds of server time
--
-- ARGV[1]  owner id
-- ARGV[2]  the owner's queue entry, "ttl tokens pause owner", or empty
--
-- Reply    {0, server time, receivers}  released; 0 receivers after a hand-off
--          {1, server time}             not held by this owner
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     7 commands without waiters, O(1) and O(subscribers); 13 for a hand-off, O(log(waiters)). Works when the
--          server is out of memory.
if ARGV[2] ~= '' then
  pcall('ZREM', KEYS[3], ARGV[2])
end
local holder = get_string(KEYS[1])
if type(holder) == 'table' then
  return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
elseif holder == ARGV[1] then
  call('DEL', KEYS[1])
elseif holder then
  return {1, now}
end
local left = not holder and yield_left(KEYS[6])
if left then
  notify_head(left)
  return {1, now}
end
local message = hand_off()
if message == '0' then
  -- The lock stays free, so the outside waiters have their turn.
  pcall('DEL', KEYS[6])
end
local receivers = message and publish(KEYS[2], message) or 0
return holder and {0, now, receivers} or {1, now}
