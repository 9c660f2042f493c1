-- mutex/wait: acquires the mutex, or adds the owner to the queue if it is busy (Redisson's layout). A later release
-- hands the lock off to the first entry of the queue.
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the queue: a sorted set of entries, scored by arrival in microseconds of server time
-- KEYS[5]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  the queue entry: "<ttl> <tokens> <owner id>"
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 enqueued; held by another owner, or reserved for outside waiters, for
--                                                 `left` milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     9 to 13 commands when granted, 7 when busy (more if the lock has no expiry), each O(log(waiters)).
local function check(owner)
  local no_grant, is_holder = check_priority(KEYS[5], '0', check_yield(KEYS[5], '1', '0', check_mutex(owner)))
  if no_grant and no_grant[1] == 1 then
    -- With LT, an existing entry keeps its position. Its score changes only if the server's clock has stepped back.
    local added = pcall('ZADD', KEYS[4], 'LT', integer(now), ARGV[6])
    if type(added) == 'number' then
      call('PEXPIRE', KEYS[4], '${QUEUE_TTL}')
      -- Serving all entries may take longer than the yield record's TTL, so that record is renewed too.
      pcall('PEXPIRE', KEYS[5], '${QUEUE_TTL}')
    elseif string.find(added.err, 'READONLY', 1, true) then
      -- This server has become a replica, so the client must go to the new master. Any other error is ignored, and the
      -- caller then waits without an entry.
      return added
    end
  end
  return no_grant, is_holder
end

return grant(check, function(owner, record)
  write_hold(KEYS[1], owner, record, ARGV[2])
  pcall('ZREM', KEYS[4], ARGV[6])
end)
