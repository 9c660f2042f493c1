-- mutex/release_batch: releases each of n mutexes that its owner holds and that has no waiters, and skips the others
-- (Redisson's layout).
--
-- KEYS[1..2n]     for each mutex: the lock and the signal channel
-- KEYS[2n+1..5n]  for each mutex: the yield record, the queue and the fair queue
--
-- ARGV[1..n]      the owner ids
--
-- Reply           {0, server time, i, receivers, ..}  done; lists each mutex i whose signal had receivers, or that
--                                                     was skipped (-1)
--
-- Cost            2 commands per mutex, 3 if any has waiters, O(1) and O(subscribers). Works when the server is out of
--                 memory.

-- The uncontended case.
return release_batch(3, function(_, key, owner)
  return end_hold(key, owner)
end)
