-- fair_mutex/acquire: grants the fair mutex to the head of its queue, or enqueues the caller.
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  our token record: "token", or "last first size"
-- KEYS[3]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[4]  the fair queue: a list of owner ids, head first
-- KEYS[5]  the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[6]  the signal channel; also the prefix of each waiter's channel
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  TTL of the token record in milliseconds
-- ARGV[4]  number of tokens to reserve
-- ARGV[5]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[6]  response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[7]  grace: how long a silent waiter keeps its position, in milliseconds. 0 if the caller does not wait; it then
--          neither enqueues nor overtakes
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 held, or reserved for the head, for `left` milliseconds
--          {1, server time, left, retry}          the same; the caller must retry in `retry` milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     18 commands when granted, O(waiters) up to ${MAX_WAITERS_PER_STEP}. About 13 when busy, plus a search
--          through up to ${MAX_QUEUE_LEN} waiters; later callers are not enqueued. 4 more per timed-out head, up to
--          ${MAX_WAITERS_PER_STEP}.
local grace = ARGV[7] + 0

local function check(owner)
  local busy, is_holder = check_mutex(owner)
  if is_holder or busy and busy[1] ~= 1 then
    return busy, is_holder
  end
  local wrong_kind, head = prune_queue(KEYS[4], KEYS[5])
  if wrong_kind or not busy and (not head or head == owner) then
    return wrong_kind
  end
  if grace == 0 then
    return busy or {1, now, 0}
  end
  local position, timeout, peers = enqueue(KEYS[4], KEYS[5], owner, grace, busy and math.max(0, busy[3]) or 0)
  if not busy then
    return {1, now, hurry_head(KEYS[6], KEYS[5], head, grace)}
  end
  -- Always poll before the timeout. Poll often behind a Redisson waiter, which leaves without a message. Otherwise
  -- poll more often nearer the head, because the head may be disconnected.
  local retry = position and math.max(1, math.floor((timeout - now_ms) / 2)) or ${UNQUEUED_POLL_INTERVAL}
  if position and position > 0 then
    retry = math.min(retry, (peers > 0 and 1 or position) * ${FAIR_POLL_INTERVAL})
  end
  return {1, now, busy[3], retry}
end

return grant(check, function(owner)
  dequeue(KEYS[4], KEYS[5], owner, grace > 0 and grace or nil, 0)
  call('HSET', KEYS[1], owner, '1')
  call('PEXPIRE', KEYS[1], ARGV[2])
end)
