-- plain_mutex/renew: renews a batch of mutexes (plain layout). It never acquires a lost lock again.
--
-- KEYS[1..n]              the locks
-- KEYS[n+1..2n]           their grant records
--
-- ARGV[1]        use_by   the server time in microseconds after which this request has no effect
-- ARGV[2]        timeout  of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[3]        lease    in milliseconds: the new TTL, unless more time is left
-- ARGV[4]        longest  the longest lease ever requested for these holds: a longer TTL is cut to it
-- ARGV[5..n+4]            the owner ids
--
-- Reply           {${DONE}, server time, i, j, ..}  renewed, except for the lost holds i, j, ..
--                 {${LATE}, server time}            the use-by has passed or is too far ahead
--
-- Cost            4 commands per lock (5 if the longest lease differs from this one), each O(1). Only PEXPIRE and
--                 PEXPIREAT write, so it works when the server is out of memory.
local first_owner = 5
return renew_locks(first_owner, function(key, owner)
  local holder = pcall('GETRANGE', key, '0', '255')
  return holder == owner, holder
end)
