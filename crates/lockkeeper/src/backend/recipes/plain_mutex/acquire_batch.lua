-- plain_mutex/acquire_batch: acquires each of n mutexes that is uncontended, and skips the others (plain layout).
--
-- KEYS[1..n]      the locks
-- KEYS[n+1..3n]   for each mutex: Redisson's token and the yield record
-- KEYS[3n+1..4n]  the grant records
-- KEYS[4n+1]      the clock key: a sorted set of the last tokens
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
-- Cost            4 commands, and 2 or 3 per mutex, each O(log(blocks)) per key.

-- The uncontended case.
local before_records = 3 * (#ARGV - 3)
return grant_batch(function(i, key, owner, record, expiry)
  return pcall('SET', key, owner, 'PXAT', expiry).ok and call('SET', KEYS[before_records + i], record, 'PXAT', expiry)
end)
