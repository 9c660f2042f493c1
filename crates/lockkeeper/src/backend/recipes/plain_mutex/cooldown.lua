-- plain_mutex/cooldown: ends a hold and keeps the name reserved for a cooldown (plain layout). It wakes waiters only if
-- the cooldown has already expired.
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  the signal channel
-- KEYS[3]  the grant record: "first size since"
--
-- ARGV[1]  owner id
-- ARGV[2]  the cooldown marker, which replaces the owner id
-- ARGV[3]  end of the cooldown, in milliseconds of server time
-- ARGV[4]  maximum cooldown in milliseconds
--
-- Reply    {0, server time, 0, left}    in cooldown for `left` milliseconds; a retry changes nothing
--          {0, server time, receivers}  released, because the cooldown has expired
--          {1, server time}             not held by this owner
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     4 commands, each O(1). Works when the server is out of memory, because the first write needs none.
local left = math.min(ARGV[3] - now_ms, ARGV[4] + 0)
local holder = get_string(KEYS[1])
if type(holder) == 'table' then
  return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
end
if holder == ARGV[2] then
  return {0, now, 0, call('PTTL', KEYS[1])}
end
if holder ~= ARGV[1] then
  return {1, now}
end
if left < 1 then
  call('DEL', KEYS[1], KEYS[3])
  return {0, now, publish(KEYS[2], '0')}
end
call('DEL', KEYS[3])
call('SET', KEYS[1], ARGV[2], 'PX', integer(left))
return {0, now, 0, left}
