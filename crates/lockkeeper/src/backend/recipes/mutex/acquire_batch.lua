-- mutex/acquire_batch: acquires each of n mutexes that is uncontended, and skips the others (Redisson's layout).
--
-- KEYS[1..3n]     for each mutex: the lock, Redisson's token and the yield record
-- KEYS[3n+1..4n]  our token records
--
-- ARGV[1]         use-by: the server time in microseconds after which this request has no effect
-- ARGV[2]         response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[3]         lease in milliseconds
-- ARGV[4]         TTL of the token records in milliseconds
-- ARGV[5..n+4]    the owner ids
--
-- Reply           {0, server time, i, -1, ..}  granted with the server time as the token, but each mutex i was skipped
--                 {1, server time}             all were skipped
--                 {2, server time}             the use-by has passed or is too far ahead
--
-- Cost            6 commands, and 3 to 5 per mutex, each O(1) per key. All checks come before the first write.
return grant_batch(function(key, owner)
  call('HSET', key, owner, '1')
end)
