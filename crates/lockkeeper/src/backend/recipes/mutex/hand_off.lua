-- The queue and the remote hand-off, which hand_off.rs explains. The layout.lua of each layout supplies what differs.

-- Grants the lock or enqueues the owner, with the keys and arguments of mutex/wait.
local function grant_or_enqueue(check_lock)
  local function check(owner)
    local refusal, is_holder = check_lock(owner)
    if not refusal and not is_holder then
      local left = yield_left(KEYS[5])
      refusal = left and {1, now, left}
    end
    if refusal and refusal[1] == 1 then
      -- LT: an entry made before the server's clock stepped back counts from now.
      local added = pcall('ZADD', KEYS[4], 'LT', integer(now), ARGV[7])
      if type(added) == 'number' then
        call('PEXPIRE', KEYS[4], '${QUEUE_TTL}')
      elseif string.find(added.err, 'READONLY', 1, true) then
        -- This server became a replica, so the queue is elsewhere. After other errors the caller has no entry.
        return added
      end
    end
    return refusal, is_holder
  end
  return grant(check, function(owner)
    write_hold(owner, ARGV[2])
    pcall('ZREM', KEYS[4], ARGV[7])
  end)
end

-- The remaining functions use the first six keys of mutex/release.

-- Returns the channel of an owner's process.
local function process_channel(owner)
  return KEYS[3] .. ':' .. string.match(owner, '^[^:]*')
end

-- Starts a turn for outside waiters if they come before an entry made at `since`. Returns its length in microseconds.
local function start_yield(since, has_outside_subscribers)
  local waiting, last = read_yield(KEYS[6])
  local length = 0
  if waiting then
    if has_outside_waiters(has_outside_subscribers) then
      waiting = math.min(waiting, last)
    end
    if since <= waiting or now < waiting + ${MIN_YIELD_US} * yield_ratio then
      return nil
    end
    -- The lock may have been free before the entry was made, so a yield at most doubles the entry's wait.
    length = math.floor(math.min((now - waiting) / yield_ratio, now - since, ${MAX_YIELD_US}))
    length = math.max(length, ${MIN_YIELD_US})
  end
  local record = integer(now + length + ${BLIND_YIELD_INTERVAL_US}) .. ' ' .. integer(now + length)
  pcall('SET', KEYS[6], record, 'PX', '${QUEUE_TTL}')
  return waiting and length
end

-- Asks the head of the queue to retry in `after` milliseconds.
local function notify_head(after)
  local entry = pcall('ZRANGE', KEYS[3], 0, 0)[1]
  local owner = entry and string.match(entry, '^%d+ %d+ %d+ (.+)$')
  if owner then
    publish(process_channel(owner), 'retry-after ' .. after)
  end
end

-- Grants the lock to a queue entry, and notifies its process unless that polls. Returns false if there is no token.
local function serve(entry, ttl, size, pause, owner, key_process)
  local failure, last = read_token(KEYS[4])
  if failure then
    return false
  end
  local failure, first, key_peer = next_block(KEYS[5], last, size)
  if failure then
    return false
  end
  pcall('ZREM', KEYS[3], entry)
  first = record_block(KEYS[4], key_peer, first, size, integer(ttl + ${RECORD_EXTRA_TTL}))
  write_hold(owner, ttl)
  if pause == 0 then
    local ends = integer(now_ms + ttl)
    publish(key_process, 'granted ' .. first .. ' ' .. size .. ' ' .. ends .. ' ' .. ttl .. ' ' .. owner)
  end
  -- The new holder may never react, so the next waiter retries at the expiry. Its regular poll covers a longer TTL.
  if tonumber(ttl) < ${QUEUE_POLL_INTERVAL} then
    notify_head(ttl)
  end
  return true
end

-- Hands the released lock off to the queue. Returns nothing if that succeeded, or else the message to publish.
local function hand_off()
  -- The key still exists only if another client added a field.
  if call('EXISTS', KEYS[1]) == 1 then
    return '0'
  end
  -- A string, because the server is slow to format a number.
  local position = '0'
  for _ = 1, ${MAX_ENTRIES_PER_RELEASE} do
    local entry, since = unpack(pcall('ZRANGE', KEYS[3], position, position, 'WITHSCORES'))
    if not entry then
      break
    end
    local ttl, size, pause, owner = string.match(entry, '^(%d+) (%d+) (%d+) (.+)$')
    pause, since = tonumber(pause), tonumber(since)
    if pause and pause > 0 and now < since + ${POLLS_BEFORE_HANDOFF} * pause * 1000 then
      -- A slow poller must not leave the lock idle for long.
      position = position + 1
    else
      -- Count subscribers before publishing. Replicas forward messages, so a process that is still connected to a
      -- former master would receive a grant too. Each queued process subscribes to all three channels.
      local key_process = owner and process_channel(owner)
      local subscribers = owner and pcall('PUBSUB', 'NUMSUB', KEYS[2], KEYS[3], key_process)
      if subscribers and subscribers.err then
        -- A user without PUBSUB cannot hand off.
        break
      end
      if subscribers and (pause > 0 or subscribers[6] > 0) then
        local length = start_yield(since, subscribers[2] > subscribers[4])
        if not length then
          return not serve(entry, ttl, size, pause, owner, key_process) and '0'
        end
        if pause == 0 then
          publish(key_process, 'retry-after ' .. math.ceil(length / 1000))
        end
        return '${OUTSIDE_TURN}'
      end
      if pcall('ZREM', KEYS[3], entry) ~= 1 then
        break
      end
    end
  end
  return '0'
end
