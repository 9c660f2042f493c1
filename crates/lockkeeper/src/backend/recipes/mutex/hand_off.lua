-- The remote hand-off: a release grants the lock directly to the first process in the queue. hand_off.rs explains it.

-- Returns the channel of an owner's process.
local function process_channel(owner)
  return KEYS.queue .. ':' .. string.match(owner, '^[^:]*')
end

-- Asks the head of the queue to retry in `after` milliseconds.
local function notify_head(after)
  local entry = pcall('ZRANGE', KEYS.queue, 0, 0)[${FIRST_MEMBER}]
  local owner = entry and string.match(entry, '^%d+ %d+ (.+)$')
  if owner then
    publish(process_channel(owner), 'retry-after ' .. after)
  end
end

-- Grants the lock to a queue entry, and notifies its process. Returns false if no fencing token is available.
local function serve(entry, ttl, size, owner, key_process)
  local failure, block = next_block(KEYS.lock, KEYS.clock, KEYS.peer_token, size + 0)
  if failure then
    return false
  end

  pcall('ZREM', KEYS.queue, entry)
  grant_remotely(block, owner, ttl, key_process)

  -- The new holder may be frozen, and its lock would then expire without a signal. So the next waiter is told to retry
  -- at that time. With a longer TTL, the waiter's regular poll is soon enough.
  if tonumber(ttl) < ${QUEUE_POLL_INTERVAL_MS} then
    notify_head(ttl)
  end
  return true
end

-- Hands the released lock off to the queue. Returns nothing if that succeeded. Otherwise the lock stays free, and the
-- result is the message to publish on its channel.
local function hand_off()
  -- After a release, the hash still exists only if another client has added a field. The lock is then not free.
  if call('EXISTS', KEYS.lock) == 1 then
    return '${RELEASED}'
  end

  local function has_outside_listener()
    -- The holder's process and each entry explain one subscriber.
    local subscribers = pcall('PUBSUB', 'NUMSUB', KEYS.channel)[${SUBSCRIBER_COUNT}] or 0
    local entries = tonumber(pcall('ZCARD', KEYS.queue)) or 0
    return subscribers > entries + 1 or pcall('EXISTS', KEYS.fair_queue) == 1
  end

  for _ = 1, ${MAX_ENTRIES_PER_RELEASE} do
    local entry, since = unpack(pcall('ZRANGE', KEYS.queue, '0', '0', 'WITHSCORES'))
    if not entry then
      break
    end
    local ttl, size, owner = string.match(entry, '^(%d+) (%d+) (.+)$')

    -- Ask for the subscribers instead of relying on the result of a publish. Replicas forward messages, so a process
    -- that is still connected to a former master would receive the grant without being counted.
    local key_process = owner and process_channel(owner)
    local subscribers = owner and pcall('PUBSUB', 'NUMSUB', key_process)
    if subscribers and subscribers.err then
      -- A user without PUBSUB cannot hand off.
      break
    end

    if subscribers and subscribers[${SUBSCRIBER_COUNT}] > 0 then
      local length = start_yield(KEYS.yield_record, tonumber(since), has_outside_listener)
      if not length then
        return not serve(entry, ttl, size, owner, key_process) and '${RELEASED}'
      end
      publish(key_process, 'retry-after ' .. length)
      return '${OUTSIDE_TURN}'
    end

    if pcall('ZREM', KEYS.queue, entry) ~= 1 then
      break
    end
  end

  start_yield(KEYS.yield_record)
  return '${RELEASED}'
end
