-- plain_mutex/release_batch: does what plain_mutex/release does for each of n mutexes that its owner holds, and skips
-- the others (plain layout).
--
-- KEYS[1..2n]     for each mutex: the lock and the signal channel
--
-- ARGV[1..n]      the owner ids
--
-- Reply           {0, server time, i, receivers, ..}  done; lists each mutex i whose signal had receivers, or that
--                                                     was skipped (-1)
--
-- Cost            3 commands per mutex, O(1) and O(subscribers). Works when the server is out of memory.
return release_batch(function(key, owner)
  return pcall('GETRANGE', key, '0', '255') == owner and pcall('DEL', key) == 1
end)
