-- mutex/shared_hand_off: hands a mutex that its owner has just released to the first in the queue. It stands between the header and the body
-- of a script, behind shared/outside.
--
-- Others may wait outside of the queue: Redisson, whoever wants several names, a loop of attempts. All of them together have their turn
-- as if they had one entry: then the lock is left free for a moment, and only they are told.
local TRIES, PAUSES, SHORTEST_YIELD, LEAST_WAIT = 16, 4, 5000, 20000
local QUEUE_LIFE, RECORD_LIFE, QUEUE_POLL_INTERVAL = 600000, 600000, 5000

local function whole(number)
  return string.format('%.0f', number)
end

-- The channel on which the process of an owner is told.
local function ear_of(key, owner)
  return key .. ':' .. string.match(owner, '^[^:]*')
end

-- For how many microseconds the lock is left free for waiters outside of the queue, if it is their turn and not that of an entry that
-- was made at `since`.
local function outside_turn(now, since, listen)
  local waiting, last = outside_at(KEYS[6], now)
  local lasts = 0
  if waiting then
    if listen or redis.pcall('EXISTS', KEYS[7]) == 1 then
      waiting = math.min(waiting, last)
    end
    if since <= waiting or now < waiting + LEAST_WAIT then
      return nil
    end
    lasts = math.floor((now - waiting) / 4)
    lasts = math.max(SHORTEST_YIELD, math.min(lasts, LONGEST_YIELD))
  end
  local record = whole(now + lasts + UNKNOWN_AFTER) .. ' ' .. whole(now + lasts)
  redis.pcall('SET', KEYS[6], record, 'PX', QUEUE_LIFE)
  return waiting and lasts
end

-- The last token that was given, and whether Redisson's key has one; nothing if a key holds none.
local function last_token()
  local last = 0
  local record = text_at(KEYS[4])
  if record then
    last = type(record) == 'string' and tonumber(string.match(record, '^(%d+) %d+ %d+ ') or nil)
    if not last then
      return nil
    end
  end
  local peer = text_at(KEYS[5])
  if peer then
    if type(peer) ~= 'string' or not string.find(peer, '^%d+$') then
      return nil
    end
    last = math.max(last, tonumber(peer))
  end
  return last, peer and true
end

-- Tells the first in the queue after how many milliseconds it is to look at the lock.
local function tell_first(after)
  local entry = redis.pcall('ZRANGE', KEYS[3], 0, 0)[1]
  local owner = entry and string.match(entry, '^%d+ %d+ %d+ (.+)$')
  if owner then
    local key_ear = ear_of(KEYS[3], owner)
    publish(key_ear, 'retry-after ' .. after)
  end
end

-- Gives the lock to an owner, and tells it unless it polls.
local function give(now, entry, life, size, pause, owner)
  local last, has_peer = last_token()
  local token = last and math.max(last + 1, now)
  last = token and token + (size - 1)
  if not last or last >= 9007199254740992 then
    return false
  end
  redis.pcall('ZREM', KEYS[3], entry)
  local record = table.concat({whole(last), whole(token), size, owner}, ' ')
  redis.call('SET', KEYS[4], record, 'PX', whole(RECORD_LIFE + life))
  if has_peer then
    redis.call('SET', KEYS[5], whole(last), 'KEEPTTL')
  end
  redis.call('HSET', KEYS[1], owner, '1')
  redis.call('PEXPIRE', KEYS[1], life)
  if pause == 0 then
    local ends = whole(math.floor(now / 1000) + life)
    local message = table.concat({'granted', whole(token), size, ends, life, owner}, ' ')
    local key_ear = ear_of(KEYS[3], owner)
    publish(key_ear, message)
  end
  -- Should this one never react, the next looks when its time is over. Within longer times everybody looks anyway.
  if tonumber(life) < QUEUE_POLL_INTERVAL then
    tell_first(life)
  end
  return true
end

-- Whether the lock is somebody's now; else the message that tells that it is free. Only a stranger's hand leaves something in the key.
local function hand_off(now)
  if redis.call('EXISTS', KEYS[1]) == 1 then
    return false, '0'
  end
  local place = 0
  for _ = 1, TRIES do
    local found = redis.pcall('ZRANGE', KEYS[3], place, place, 'WITHSCORES')
    local entry, since = found[1], tonumber(found[2] or nil)
    if not entry then
      return false, '0'
    end
    local life, size, pause, owner = string.match(entry, '^(%d+) (%d+) (%d+) (.+)$')
    pause = tonumber(pause or nil)
    if pause and pause > 0 and now < since + PAUSES * pause * 1000 then
      -- A slow one must not leave the lock idle for long.
      place = place + 1
    else
      -- Who listens must be known before anything is said: a replica tells its own listeners what it is sent from here, and so somebody who
      -- has stayed at a former master. Each process in the queue listens on its own channel, on that of the queue and on the lock's.
      local key_ear = owner and ear_of(KEYS[3], owner)
      local heard = owner and redis.pcall('PUBSUB', 'NUMSUB', KEYS[2], KEYS[3], key_ear)
      if heard and heard.err then
        -- Whoever may not ask who listens hands nothing off.
        return false, '0'
      end
      if heard and (pause > 0 or heard[6] > 0) then
        local lasts = outside_turn(now, since, heard[2] > heard[4])
        if lasts then
          if pause == 0 then
            publish(key_ear, 'retry-after ' .. math.ceil(lasts / 1000))
          end
          return false, '00'
        end
        return give(now, entry, life, size, pause, owner), '0'
      end
      if redis.pcall('ZREM', KEYS[3], entry) ~= 1 then
        return false, '0'
      end
    end
  end
  return false, '0'
end
