-- plain_mutex/acquire_uncontended: acquires a free mutex without waiters, or else declines (plain layout).
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  the clock key: a sorted set of the last tokens
-- KEYS[3]  Redisson's token
-- KEYS[4]  the yield record
-- KEYS[5]  the grant record: "first size since"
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
-- Cost     6 commands, each O(log(blocks)).
local record, declined = take_time_as_token()
if not record then
  return declined
end
if not pcall('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]).ok then
  return -1
end
call('SET', KEYS[5], record, 'PX', ARGV[2])
return now
