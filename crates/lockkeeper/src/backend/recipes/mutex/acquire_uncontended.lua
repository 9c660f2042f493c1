-- mutex/acquire_uncontended: acquires a free mutex without waiters (Redisson's layout). In any other case it declines,
-- and the client then runs mutex/acquire.
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token
-- KEYS[4]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  TTL in milliseconds, at least 1
-- ARGV[3]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[4]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
--
-- Reply    server time  granted, with that time as the only token
--          0            declined because of this name
--          -1           declined because of the server's clock, memory or permissions
--
-- Cost     7 commands, each O(log(clock key size)).
local record, declined = take_time_as_token()
if not record then
  return declined
end
-- This PEXPIRE changes nothing, because the key does not exist yet. It proves that the user may run the command, so the
-- lock cannot be left without an expiry.
local may_expire = pcall('PEXPIRE', KEYS[1], ARGV[2]) == 0
if not may_expire or pcall('HSET', KEYS[1], ARGV[1], '1', ARGV[1] .. '${GRANT_SUFFIX}', record) ~= 2 then
  return -1
end
call('PEXPIRE', KEYS[1], ARGV[2])
return now
