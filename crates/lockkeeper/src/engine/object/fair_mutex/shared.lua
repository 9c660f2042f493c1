-- The queue of a fair mutex. queue.rs explains the timeouts. All times are milliseconds.

-- Removes timed-out waiters from the front. Returns the reply for a key of a wrong type; or nothing, and the head.
local function prune_queue(key_queue, key_timeouts)
  local kind = call('TYPE', key_queue).ok
  if kind ~= 'none' and kind ~= 'list' then
    return {3, now, kind}
  end
  kind = call('TYPE', key_timeouts).ok
  if kind ~= 'none' and kind ~= 'zset' then
    return {3, now, kind}
  end
  for _ = 1, ${MAX_WAITERS_PER_STEP} do
    local head = call('LINDEX', key_queue, 0)
    local timeout = head and call('ZSCORE', key_timeouts, head)
    if not timeout or tonumber(timeout) > now_ms then
      return nil, head
    end
    call('ZREM', key_timeouts, head)
    call('LPOP', key_queue)
  end
  return nil, call('LINDEX', key_queue, 0)
end

-- Counts the Redisson waiters shortly before a position. Our owner ids end in 19 digits, theirs in a thread id.
local function peers_before(key_queue, position)
  local peers = 0
  if position > 0 then
    for _, waiter in ipairs(call('LRANGE', key_queue, math.max(0, position - ${MAX_PEER_SCAN}), position - 1)) do
      local number = string.match(waiter, '([^:]*)$')
      if #number ~= 19 or string.find(number, '%D') then
        peers = peers + 1
      end
    end
  end
  return peers
end

-- Enqueues a waiter, or extends its timeout. Returns its position, its timeout and the number of Redisson waiters
-- before it. Returns nothing if the queue is full.
local function enqueue(key_queue, key_timeouts, owner, grace, lock_left)
  local position = call('LPOS', key_queue, owner, 'MAXLEN', ${MAX_QUEUE_LEN})
  if position then
    local peers = peers_before(key_queue, position)
    local timeout = now_ms + lock_left + (position + 1) * grace + peers * ${PEER_GRACE}
    local known = tonumber(call('ZSCORE', key_timeouts, owner) or nil)
    if known and known >= timeout then
      return position, known, peers
    end
    call('ZADD', key_timeouts, integer(timeout), owner)
    return position, timeout, peers
  end
  if call('LINDEX', key_queue, ${MAX_QUEUE_LEN} - 1) then
    return nil
  end
  local last = call('LINDEX', key_queue, -1)
  local before = last and call('ZSCORE', key_timeouts, last)
  local timeout = math.max(before and tonumber(before) or 0, now_ms + lock_left) + grace
  position = call('RPUSH', key_queue, owner) - 1
  local peers = peers_before(key_queue, position)
  if position >= ${MAX_WAITERS_PER_STEP} then
    -- Timeouts this far back were not brought forward when a waiter left.
    timeout = math.min(timeout, now_ms + lock_left + (position + 1) * grace + peers * ${PEER_GRACE})
  end
  call('ZADD', key_timeouts, integer(timeout), owner)
  return position, timeout, peers
end

-- Removes a waiter, and brings the timeouts behind it forward by its grace. An unknown grace is estimated from the
-- previous waiter's timeout. No waiter times out by this alone.
local function dequeue(key_queue, key_timeouts, owner, grace, lock_left)
  local position = call('LPOS', key_queue, owner, 'MAXLEN', ${MAX_QUEUE_LEN})
  local timeout = call('ZSCORE', key_timeouts, owner)
  call('ZREM', key_timeouts, owner)
  if not position then
    return
  end
  if not grace then
    local before = now_ms + lock_left
    if position > 0 then
      before = tonumber(call('ZSCORE', key_timeouts, call('LINDEX', key_queue, position - 1)) or nil)
    end
    grace = timeout and before and math.max(0, tonumber(timeout) - before) or 0
  end
  call('LREM', key_queue, 1, owner)
  if grace == 0 then
    return
  end
  local behind = call('LRANGE', key_queue, position, position + ${MAX_WAITERS_PER_STEP} - 1)
  if #behind == 0 then
    return
  end
  -- One read and one write for all of them, because this runs for every grant.
  local moved = {}
  for i, known in ipairs(call('ZMSCORE', key_timeouts, unpack(behind))) do
    local timeout = tonumber(known or nil)
    local sooner = timeout and math.max(timeout - grace, math.min(timeout, now_ms + grace))
    if sooner and sooner < timeout then
      moved[#moved + 1] = sooner
      moved[#moved + 1] = behind[i]
    end
  end
  if #moved > 0 then
    call('ZADD', key_timeouts, unpack(moved))
  end
end

-- Limits the head's timeout to one grace while the lock is free, and wakes it if that shortens the timeout. Returns
-- the time that the head has left.
local function hurry_head(key_channel, key_timeouts, head, grace)
  local latest = now_ms + math.max(grace - ${FAIR_POLL_INTERVAL}, math.floor(grace / 2))
  local timeout = tonumber(call('ZSCORE', key_timeouts, head) or nil)
  if timeout and timeout <= latest then
    return math.max(0, timeout - now_ms)
  end
  call('ZADD', key_timeouts, integer(latest), head)
  publish(key_channel .. ':' .. head, '0')
  return latest - now_ms
end
