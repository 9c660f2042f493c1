-- plain_mutex/acquire: acquires the mutex, or returns the time left of the current hold (plain layout).
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[5]  the yield record: says for which waiters a free object is kept (turns/record.rs)
-- KEYS[6]  the grant record: "<first token> <number of tokens> <time of the grant>"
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
-- Cost     9 to 16 commands when granted, 5 to 10 when busy, each O(log(clock key size)). All checks come before the
--          first write, which a server that is out of memory refuses.

-- Checks whether the owner may acquire the lock. Returns a reply if the lock is busy or the key is no mutex. Otherwise
-- returns nothing, and whether the owner already holds the lock.
local function check_plain(owner)
  local holder = get_string(KEYS[1])
  if not holder or holder == owner then
    return nil, holder == owner
  end
  if type(holder) ~= 'string' then
    return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
  end
  -- A number is either the owner id of a hand-written lock, or the counter of a semaphore or latch.
  local kind = string.find(holder, '^%-?%d+$') and kind_on_record(KEYS[4])
  return kind and {3, now, kind} or {1, now, call('PTTL', KEYS[1])}
end

local function check(owner)
  return check_priority(KEYS[5], ARGV[8], check_yield(KEYS[5], ARGV[6], ARGV[7], check_plain(owner)))
end

return grant(check, function(owner, record)
  call('SET', KEYS[1], owner, 'PX', ARGV[2])
  call('SET', KEYS[6], record, 'PX', ARGV[2])
end, KEYS[6])
