-- plain_mutex/acquire: acquires the mutex, or returns the time left of the current hold (plain layout).
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  our token record: "token", or "last first size"
-- KEYS[3]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[4]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[5]  the yield record for waiters outside the queue; omitted if the caller is one of them
--
-- ARGV[1]  owner id
-- ARGV[2]  TTL in milliseconds: the lease, or the period of a job lock if that is longer
-- ARGV[3]  TTL of the token record in milliseconds
-- ARGV[4]  number of tokens to reserve
-- ARGV[5]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[6]  response limit in microseconds: a use-by more than twice this far ahead is refused
--
-- Reply    "token"                                granted with one token, which is the server time
--          {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held by another owner, or reserved for outside waiters, for `left`
--                                                 milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     4 commands for a new name, 5 for a name used before, up to 11 after contention or if KEYS[3] exists; about 5
--          when busy; each O(1). All checks come before the first write, which a server that is out of memory refuses.
local token = grant_uncontended()
if token then
  call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
  return token
end

local function check(owner)
  local refusal, is_holder = check_plain(owner, KEYS[4])
  local left = not refusal and not is_holder and KEYS[5] and yield_left(KEYS[5])
  return left and {1, now, left} or refusal, is_holder
end

return grant(check, function(owner)
  write_hold(owner, ARGV[2])
end)
