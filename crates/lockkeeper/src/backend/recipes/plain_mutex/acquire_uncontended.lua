-- plain_mutex/acquire_uncontended: acquires a free mutex without waiters (plain layout). In any other case it declines,
-- and the client then runs plain_mutex/acquire.
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token
-- KEYS[4]  the yield record: says for which waiters a free object is kept (turns/record.rs)
-- KEYS[5]  the grant record: "<first token> <number of tokens> <time of the grant>"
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
-- Cost     6 commands, each O(log(clock key size)).
local record, declined = take_time_as_token()
if not record then
  return declined
end
if not pcall('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]).ok then
  return -1
end
call('SET', KEYS[5], record, 'PX', ARGV[2])
return now
