-- The remote hand-off, which hand_off.rs explains. These functions use the keys of mutex/release.

-- Returns the channel of an owner's process.
local function process_channel(owner)
  return KEYS[3] .. ':' .. string.match(owner, '^[^:]*')
end

-- Asks the head of the queue to retry in `after` milliseconds.
local function notify_head(after)
  local entry = pcall('ZRANGE', KEYS[3], 0, 0)[1]
  local owner = entry and string.match(entry, '^%d+ %d+ (.+)$')
  if owner then
    publish(process_channel(owner), 'retry-after ' .. after)
  end
end

-- Grants the lock to a queue entry, and notifies its process. Returns false if there is no token.
local function serve(entry, ttl, size, owner, key_process)
  local failure, block = next_block(KEYS[1], KEYS[4], KEYS[5], size + 0)
  if failure then
    return false
  end
  pcall('ZREM', KEYS[3], entry)
  grant_remotely(block, owner, ttl, key_process)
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
  for _ = 1, ${MAX_ENTRIES_PER_RELEASE} do
    local entry, since = unpack(pcall('ZRANGE', KEYS[3], '0', '0', 'WITHSCORES'))
    if not entry then
      break
    end
    local ttl, size, owner = string.match(entry, '^(%d+) (%d+) (.+)$')
    -- Count subscribers before publishing. Replicas forward messages, so a process that is still connected to a
    -- former master would receive a grant too.
    local key_process = owner and process_channel(owner)
    local subscribers = owner and pcall('PUBSUB', 'NUMSUB', key_process)
    if subscribers and subscribers.err then
      -- A user without PUBSUB cannot hand off.
      break
    end
    if subscribers and subscribers[2] > 0 then
      local length = start_yield(KEYS[6], tonumber(since))
      if not length then
        return not serve(entry, ttl, size, owner, key_process) and '0'
      end
      publish(key_process, 'retry-after ' .. length)
      return '${OUTSIDE_TURN}'
    end
    if pcall('ZREM', KEYS[3], entry) ~= 1 then
      break
    end
  end
  start_yield(KEYS[6])
  return '0'
end
