-- Functions for all mutexes in Redisson's layout: the ordinary, the fenced and the fair mutex.
--
-- Such a lock is a hash with two fields: the owner id, and the grant record with the fencing tokens of the hold.

-- Writes a hold with its grant record.
local function write_hold(key, owner, record, ttl)
  call('HSET', key, owner, '1', owner .. '${GRANT_SUFFIX}', record)
  call('PEXPIRE', key, ttl)
end

-- Ends the owner's hold, and returns whether it existed. If not, the second result may be the server's error. One HDEL
-- is enough: it fails on another type, removes only this owner's fields, and Redis deletes the empty hash.
local function end_hold(key, owner)
  local removed = pcall('HDEL', key, owner, owner .. '${GRANT_SUFFIX}')
  return removed == 2 or removed == 1, removed
end

-- Whether a hash without expiry is application data, for which a caller would wait forever. A mutex has one owner id
-- with a hold count, and at most its grant record besides.
local function is_data(key)
  if not is_small(key, 2, 4096) then
    return true
  end

  local owner, other = unpack(call('HKEYS', key))
  if other and #other < #owner then
    owner, other = other, owner
  end
  if other and other ~= owner .. '${GRANT_SUFFIX}' then
    return true
  end
  return not string.find(call('HGET', key, owner), '^[1-9]%d*$')
end

-- Grants the released lock to a waiter for `ttl` milliseconds, and tells the waiter so on `key_channel`.
local function grant_remotely(block, owner, ttl, key_channel)
  local record = take_block(block)
  write_hold(KEYS.lock, owner, record, ttl)
  local tokens = string.match(record, '^%d+ %d+ ')
  publish(key_channel, 'granted ' .. tokens .. integer(now_ms + ttl) .. ' ' .. ttl .. ' ' .. owner)
end

-- Checks whether the owner may acquire the lock. Returns a reply if the lock is busy or the key is no mutex. Otherwise
-- returns nothing, and whether the owner already holds the lock.
local function check_mutex(owner)
  local kind = kind_of(KEYS.lock)
  if kind ~= 'hash' then
    return kind ~= 'none' and {${WRONG_KIND}, now, kind}
  end
  if call('HEXISTS', KEYS.lock, owner) == 1 then
    return nil, true
  end

  local left = call('PTTL', KEYS.lock)
  if left == -1 and is_data(KEYS.lock) then
    return {${WRONG_KIND}, now, kind}
  end
  return {${BUSY}, now, left}
end

-- Signals a free lock on its channel. If a fair mutex has waiters under this name, also wakes the first one that is
-- subscribed. Returns the number of receivers.
local function signal(key_channel, key_fair_queue, message)
  local receivers = publish(key_channel, message)

  -- If LRANGE fails, `ipairs` finds no elements in its error, and the loop is skipped.
  for _, waiter in ipairs(pcall('LRANGE', key_fair_queue, 0, ${MAX_FAIR_WAKE_UPS} - 1)) do
    local woken = pcall('PUBLISH', key_channel .. ':' .. waiter, '${RELEASED}')
    if woken ~= 0 then
      return receivers + (tonumber(woken) or 0)
    end
  end
  return receivers
end
