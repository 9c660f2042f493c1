-- mutex/cooldown: ends a hold and keeps the name reserved for a cooldown (Redisson's layout). It wakes waiters only if
-- the cooldown has already expired.
--
-- KEYS[1]  the lock: a hash of the owner id, whose value is 1, and its grant record
-- KEYS[2]  the signal channel
-- KEYS[3]  the fair queue: a list of owner ids, head first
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
-- Cost     9 commands, each O(1). Works when the server is out of memory, because the first write needs none.
local left = math.min(ARGV[3] - now_ms, ARGV[4] + 0)
local kind = kind_of(KEYS[1])
if kind ~= 'none' and kind ~= 'hash' then
  return {3, now, kind}
end
if call('HEXISTS', KEYS[1], ARGV[2]) == 1 then
  return {0, now, 0, call('PTTL', KEYS[1])}
end
if call('HEXISTS', KEYS[1], ARGV[1]) == 0 then
  return {1, now}
end
if left < 1 then
  end_hold(KEYS[1], ARGV[1])
  return {0, now, signal(KEYS[2], KEYS[3], '0')}
end
call('PEXPIRE', KEYS[1], integer(left))
call('HSET', KEYS[1], ARGV[2], '1')
end_hold(KEYS[1], ARGV[1])
-- On some versions the first PEXPIRE deletes the key if its time passes within the command.
call('PEXPIRE', KEYS[1], integer(left))
return {0, now, 0, left}
