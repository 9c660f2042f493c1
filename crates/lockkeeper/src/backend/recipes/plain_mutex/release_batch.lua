-- plain_mutex/release_batch: releases each of n mutexes that its owner holds and that has no waiters, and skips the
-- others (plain layout).
--
-- KEYS[1..2n]     for each mutex: the lock and the signal channel
-- KEYS[2n+1..3n]  the yield records
-- KEYS[3n+1..4n]  the grant records
--
-- ARGV[1..n]      the owner ids
--
-- Reply           {0, server time, i, receivers, ..}  done; lists each mutex i whose signal had receivers, or that
--                                                     was skipped (-1)
--
-- Cost            3 commands per mutex, 4 if any has waiters, O(1) and O(subscribers). Works when the server is out of
--                 memory.

-- The uncontended case.
local before_records = 3 * #ARGV
return release_batch(1, function(i, key, owner)
  return pcall('GETRANGE', key, '0', '255') == owner and type(pcall('DEL', key, KEYS[before_records + i])) == 'number'
end)
