-- Functions for all mutexes in Redisson's layout. hand_off.rs explains outside waiters and the yield record.

-- Whether a hash without expiry is application data, for which a caller would wait forever. A mutex has exactly one
-- field, the owner id, with a hold count.
local function is_data(key)
  return not is_small(key, 1, 4096) or not string.find(call('HVALS', key)[1], '^[1-9]%d*$')
end

-- Returns the reply that refuses an acquire of KEYS[1]; or nothing, and whether the owner is the holder.
local function check_mutex(owner)
  local kind = kind_of(KEYS[1])
  if kind ~= 'hash' then
    return kind ~= 'none' and {3, now, kind}
  end
  if call('HEXISTS', KEYS[1], owner) == 1 then
    return nil, true
  end
  local left = call('PTTL', KEYS[1])
  return left == -1 and is_data(KEYS[1]) and {3, now, kind} or {1, now, left}
end

-- Announces a free lock on its channel and to the first subscribed fair waiter. Returns the number of receivers.
local function signal(key_channel, key_fair_queue, message)
  local receivers = publish(key_channel, message)
  -- `ipairs` finds no elements in an error.
  for _, waiter in ipairs(pcall('LRANGE', key_fair_queue, 0, ${MAX_FAIR_WAKE_UPS} - 1)) do
    local woken = pcall('PUBLISH', key_channel .. ':' .. waiter, '0')
    if woken ~= 0 then
      return receivers + (tonumber(woken) or 0)
    end
  end
  return receivers
end

-- Returns both times of the yield record: since when outside waiters wait, and when their last turn ends. Returns
-- nothing if there is no record, or if it was written before the server's clock stepped back.
local function read_yield(key)
  local record = pcall('GETRANGE', key, '0', '255')
  local since, last = string.match(type(record) == 'string' and record or '', '^(%d+) (%d+)$')
  since, last = tonumber(since), tonumber(last)
  if since and last <= now + ${MAX_YIELD_US} and since <= now + ${MAX_YIELD_US} + ${BLIND_YIELD_INTERVAL_US} then
    return since, last
  end
end

-- Records that a refused caller waits outside the queue from now on.
local function record_outside_waiter(key)
  local since, last = read_yield(key)
  if since and since > now then
    pcall('SET', key, string.format('%.0f %.0f', now, last), 'KEEPTTL')
  end
end

-- Returns the milliseconds left of the outside waiters' turn, if it is their turn.
local function yield_left(key)
  local _, last = read_yield(key)
  return last and last > now and math.ceil((last - now) / 1000)
end
