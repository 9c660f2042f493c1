-- mutex/wait: acquires the mutex, or enqueues the owner (Redisson's layout). A release hands the lock off to the head
-- of the queue.
--
-- KEYS[1]  the lock: a hash of the owner id, whose value is 1, and its grant record
-- KEYS[2]  the clock key: a sorted set of the last tokens
-- KEYS[3]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[4]  the queue: a sorted set of entries, scored by arrival in microseconds of server time
-- KEYS[5]  the yield record
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the most tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[6]  the queue entry: "ttl tokens owner"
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
  local refusal, is_holder = check_priority(KEYS[5], '0', check_yield(KEYS[5], '1', '0', check_mutex(owner)))
  if refusal and refusal[1] == 1 then
    -- LT: an entry made before the server's clock stepped back counts from now.
    local added = pcall('ZADD', KEYS[4], 'LT', integer(now), ARGV[6])
    if type(added) == 'number' then
      call('PEXPIRE', KEYS[4], '${QUEUE_TTL}')
      -- A round of the queue may take longer than the yield record's TTL.
      pcall('PEXPIRE', KEYS[5], '${QUEUE_TTL}')
    elseif string.find(added.err, 'READONLY', 1, true) then
      -- This server became a replica, so the queue is elsewhere. After other errors the caller has no entry.
      return added
    end
  end
  return refusal, is_holder
end

return grant(check, function(owner, record)
  write_hold(KEYS[1], owner, record, ARGV[2])
  pcall('ZREM', KEYS[4], ARGV[6])
end)
