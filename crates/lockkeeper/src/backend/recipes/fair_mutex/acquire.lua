--!df flags=allow-undeclared-keys
-- fair_mutex/acquire: grants the free mutex if the caller is the head of the queue or the queue is empty. Otherwise it
-- enqueues the caller. queue.rs explains the rules and the terms.
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the fair queue: a list of owner ids, head first
-- KEYS[5]  the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[6]  the signal channel; also the prefix of each waiter's channel
-- KEYS[7]  the queue of the ordinary mutex; also the prefix of the wake-up records
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  grace: how long a silent waiter keeps its position, in milliseconds. 0 if the caller does not wait; it then
--          neither enqueues nor overtakes
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held, or reserved for the head, for `left` milliseconds
--          {1, server time, left, retry}          the same; the caller's process must poll in `retry` milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     about 20 commands, each O(log(waiters)). 1 more per Redisson waiter at the front, up to ${MAX_PEER_SCAN},
--          and 6 per dead head, up to ${MAX_WAITERS_PER_STEP}. Callers beyond ${MAX_QUEUE_LEN} are not enqueued.
local owner, grace = ARGV[1], ARGV[6] + 0
local tail = pcall('LINDEX', KEYS[4], '-1')

-- Enqueues the caller, or extends its timeout and that of the last waiter.
local function enqueue(timeout)
  local length, is_queued = call('LLEN', KEYS[4]), call('ZSCORE', KEYS[5], owner)
  -- The list and the timeouts differ in length only if one of the keys was evicted or deleted. The list then decides.
  if call('ZCARD', KEYS[5]) ~= length then
    is_queued = call('LPOS', KEYS[4], owner, 'MAXLEN', '${MAX_QUEUE_LEN}')
  end
  if not is_queued then
    if length >= ${MAX_QUEUE_LEN} then
      return
    elseif length > 0 then
      timeout = math.max(timeout, (call('ZSCORE', KEYS[5], tail) or 0) + (after_number(tail) and 0 or grace))
    end
    call('RPUSH', KEYS[4], owner)
  elseif tail ~= owner and after_number(tail) then
    call('ZADD', KEYS[5], 'XX', 'GT', integer(now_ms + ${FRONT_GRACE}), tail)
  end
  call('ZADD', KEYS[5], 'GT', integer(timeout), owner)
end

-- Wakes the head of a free lock, and cuts its timeout to at most one grace. Returns the time that the head has left.
local function hurry(head)
  local left = math.max(grace - ${FAIR_POLL_INTERVAL}, math.floor(grace / 2))
  call('ZADD', KEYS[5], 'LT', integer(now_ms + left), head)
  wake(head)
  expect_reply(head, grace)
  return math.max(0, call('ZSCORE', KEYS[5], head) - now_ms)
end

local function check()
  local busy, is_holder = check_mutex(owner)
  local wrong_kind = busy and busy[1] ~= 1 and busy or not is_holder and check_queue()
  if wrong_kind or is_holder then
    return wrong_kind, is_holder
  end
  local process = process_of(owner)
  -- This request shows that the process is alive, so its wake-up record is deleted. EXISTS avoids a needless write,
  -- after which a server that is out of memory would accept all further writes of this script.
  if process and tail and pcall('EXISTS', key_woken(process)) == 1 then
    call('UNLINK', key_woken(process))
  end
  local head, is_new = prune_queue(false)
  if not busy and (not head or head == owner) then
    return nil
  end
  local left = busy and math.max(0, busy[3]) or 0
  if grace > 0 then
    enqueue(now_ms + left + grace)
    -- The caller polls for all waiters of its process, and may not know which of them is first. So its poll also keeps
    -- a head of the same process alive.
    if busy and process and head and head ~= owner and process_of(head) == process then
      call('ZADD', KEYS[5], 'GT', integer(now_ms + left + grace), head)
    end
  end
  if grace > 0 or is_new then
    extend_front(head or call('LINDEX', KEYS[4], '0'), is_new)
  end
  if grace == 0 then
    return busy or {1, now, 0}
  end
  return {1, now, busy and busy[3] or hurry(head), ${FAIR_POLL_INTERVAL}}
end

return grant(check, function(_, record)
  write_hold(KEYS[1], owner, record, ARGV[2])
  call('ZREM', KEYS[5], owner)
  if call('LPOP', KEYS[4]) then
    extend_front(call('LINDEX', KEYS[4], '0'), true)
  end
end)
