-- mutex/acquire_uncontended: acquires a free mutex without waiters, or else declines (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of the owner id, whose value is 1, and its grant record
-- KEYS[2]  the clock key: a sorted set of the last tokens
-- KEYS[3]  Redisson's token
-- KEYS[4]  the yield record
--
-- ARGV[1]  owner id
-- ARGV[2]  TTL in milliseconds, at least 1
-- ARGV[3]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[4]  response limit in microseconds: a use-by more than twice this far ahead is refused
--
-- Reply    server time  granted, with that time as the only token
--          0            declined because of this name
--          -1           declined because of the server's clock, memory or permissions
--
-- Cost     7 commands, each O(log(blocks)).
local record, declined = take_time_as_token()
if not record then
  return declined
end
-- The first PEXPIRE changes nothing. It shows that the lock will get its expiry.
local may_expire = pcall('PEXPIRE', KEYS[1], ARGV[2]) == 0
if not may_expire or pcall('HSET', KEYS[1], ARGV[1], '1', ARGV[1] .. '${GRANT_SUFFIX}', record) ~= 2 then
  return -1
end
call('PEXPIRE', KEYS[1], ARGV[2])
return now
