-- mutex/acquire: acquires the mutex, or returns the time left of the current hold (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  1 if the caller gets a busy reply during a yield (turns/yielding.rs), else 0
-- ARGV[7]  for how many milliseconds the caller counts as polling if the lock is held
-- ARGV[8]  the role in priorities (turns/priority.rs): empty to ignore them, "id waited" if starving, else 0
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held by another owner, or reserved for outside waiters, for `left`
--                                                 milliseconds
--          {1, server time, left, retry}          the same; the caller has the priority, and retries in `retry` ms
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     8 to 15 commands when granted, 5 to 10 when busy, each O(log(clock key size)). All checks come before the
--          first write, which a server that is out of memory refuses.
local function check(owner)
  return check_priority(KEYS[4], ARGV[8], check_yield(KEYS[4], ARGV[6], ARGV[7], check_mutex(owner)))
end

return grant(check, function(owner, record)
  write_hold(KEYS[1], owner, record, ARGV[2])
end)
