-- mutex/acquire_batch: acquires each of n mutexes that is uncontended, and skips the others (Redisson's layout).
--
-- KEYS[1..n]      the locks
-- KEYS[n+1..3n]   for each mutex: Redisson's token and the yield record
-- KEYS[3n+1]      the clock key: a sorted set of the last tokens
--
-- ARGV[1]         use-by: the server time in microseconds after which this request has no effect
-- ARGV[2]         response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[3]         lease in milliseconds
-- ARGV[4..n+3]    the owner ids
--
-- Reply           {0, server time, token, i, -1, ..}  granted, but each mutex i was skipped
--                 {1, server time}                    all were skipped
--                 {2, server time}                    the use-by has passed or is too far ahead
--
-- Cost            5 commands, and 2 or 3 per mutex, each O(log(blocks)) per key.

-- The uncontended case.
local may_expire
return grant_batch(function(_, key, owner, record, expiry)
  -- The first PEXPIREAT changes nothing. It shows that the locks will get their expiry.
  may_expire = may_expire or pcall('PEXPIREAT', key, expiry) == 0
  local is_written = may_expire and pcall('HSET', key, owner, '1', owner .. '${GRANT_SUFFIX}', record) == 2
  local has_expiry = is_written and pcall('PEXPIREAT', key, expiry) == 1
  if is_written and not has_expiry then
    -- The user may run that command only on some keys.
    call('HDEL', key, owner, owner .. '${GRANT_SUFFIX}')
  end
  return has_expiry
end)
