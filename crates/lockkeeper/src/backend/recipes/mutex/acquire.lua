-- mutex/acquire: acquires the mutex, or returns the time left of the current hold (Redisson's layout).
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  our token record: "token", or "last first size"
-- KEYS[3]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[4]  the yield record: "ends polled", in microseconds of server time
--
-- ARGV[1]  owner id
-- ARGV[2]  TTL in milliseconds: the lease, or the period of a job lock if that is longer
-- ARGV[3]  TTL of the token record in milliseconds
-- ARGV[4]  number of tokens to reserve
-- ARGV[5]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[6]  response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[7]  1 if the caller is refused during a yield, else 0
-- ARGV[8]  how long a refused caller counts as polling, in milliseconds
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held by another owner, or reserved for outside waiters, for `left`
--                                                 milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     9 commands when granted (11 if KEYS[3] exists), 3 to 8 when busy, each O(1). All checks come before the
--          first write, which a server that is out of memory refuses.
local function check(owner)
  return check_yield(KEYS[4], ARGV[7], ARGV[8], check_mutex(owner))
end

return grant(check, function(owner)
  call('HSET', KEYS[1], owner, '1')
  call('PEXPIRE', KEYS[1], ARGV[2])
end)
