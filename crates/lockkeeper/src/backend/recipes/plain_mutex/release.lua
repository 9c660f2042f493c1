-- plain_mutex/release: releases this owner's hold, and wakes all waiters (plain layout).
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  the signal channel
-- KEYS[3]  the yield record: "ends polled", in microseconds of server time; omitted if the holder did not have to wait
--
-- ARGV[1]  owner id
-- ARGV[2]  empty; omitted if KEYS[3] is, and the caller does not need the server time
--
-- Reply    receivers                    released, if ARGV[2] is omitted
--          {0, server time, receivers}  released
--          {1, server time}             not held by this owner
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     3 commands, up to 6 with KEYS[3], O(1) and O(subscribers). Works when the server is out of memory.
local holder = pcall('GETRANGE', KEYS[1], '0', '255')
local receivers = holder == ARGV[1] and call('DEL', KEYS[1]) and publish(KEYS[2], '0')
if receivers and not ARGV[2] then
  return receivers
end

if receivers then
  if KEYS[3] then
    start_yield(KEYS[3])
  end
  return {0, now, receivers}
end
if type(holder) == 'table' then
  return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
end
return {1, now}
