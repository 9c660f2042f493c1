-- renew: lengthens holds in one batch: of mutexes, of writers, or of leaders. It never takes a lock again.
--
-- KEYS[1..n]      the locks
-- KEYS[n+1..n+m]  the token records of the first m locks, whose life is refreshed too
--
-- ARGV[1]         use-by: the server time in microseconds after which this copy does nothing
-- ARGV[2]         response limit in microseconds: no honest use-by is further ahead than twice that
-- ARGV[3]         lease in milliseconds: the life wanted from now on; a longer one is kept
-- ARGV[4]         the longest lease that these holds ever asked for: a longer life is cut to it
-- ARGV[5]         life of the token records in milliseconds; a longer one is kept
-- ARGV[6]         the mode of these locks: a mutex has none (empty). With another one it is in other hands: Redisson's readers and
--                 writers come in beside its mutexes
-- ARGV[7..n+6]    the owners
--
-- Reply           {0, server time, i, j, ..}    all are held but those with these numbers
--                 {2, server time}              too late, or the use-by is too far ahead
--
-- Cost            3 commands a lock (4 where the longest lease is not the present one) and 2 a refreshed record, each
--                 O(1). Only PEXPIRE and PEXPIREAT write, so it works when the server is out of memory.
local FIRST_OWNER = 7

local function holds(key, owner)
  -- The mode is read only if it is as long as the right one: others may have written it, in any size.
  local length = redis.pcall('HSTRLEN', key, 'mode')
  local is_in = length == #ARGV[6] and redis.call('HEXISTS', key, owner) == 1
  return is_in and (length == 0 or redis.call('HGET', key, 'mode') == ARGV[6]), length
end

