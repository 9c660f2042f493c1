-- fenced_mutex/acquire: acquires the fenced mutex, or returns the time left of the current hold. The token is stored in
-- Redisson's key, which never expires.
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token, an integer without expiry
-- KEYS[4]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  the role in priorities (turns/priority.rs): empty to ignore them, "id waited" if starving, else 0
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, PTTL}                 held by another owner
--          {1, server time, left, retry}          the same; the caller has the priority, and retries in `retry` ms
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     8 to 12 commands when granted, 5 when busy (more if the lock has no expiry), each O(log(clock key size)).
--          All checks come before the first write.
local function check(owner)
  return check_priority(KEYS[4], ARGV[6], check_mutex(owner))
end

return grant(check, function(owner, record, block)
  call('SET', KEYS[3], integer(block.last))
  write_hold(KEYS[1], owner, record, ARGV[2])
end)
