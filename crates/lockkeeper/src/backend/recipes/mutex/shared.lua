-- Functions for all mutexes in Redisson's layout.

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
