-- shared/basics: what every script begins with. Others may have written anything under our keys, in any size, so no more of it is read than
-- ours have.

-- The text under a key, as far as any of ours goes; false if there is none; or the server's error.
local function text_at(key)
  local text = redis.pcall('GETRANGE', key, '0', '255')
  return (text ~= '' or redis.call('EXISTS', key) == 1) and text
end

-- What a key holds: its type, and the mode of a hash that has one. Of a mode that is no word, and so none of ours, nothing is told.
local function kind_of(key)
  local kind = redis.call('TYPE', key).ok
  if kind ~= 'hash' or redis.call('HEXISTS', key, 'mode') == 0 then
    return kind
  end
  local mode = redis.call('HSTRLEN', key, 'mode') <= 16 and redis.call('HGET', key, 'mode') or ''
  return 'hash ' .. (string.match(mode, '^%a+$') or '')
end

-- Whether a hash has no more than so many fields and bytes, and so may be read as a whole.
local function is_small(key, fields, bytes)
  return redis.call('HLEN', key) <= fields and (redis.call('MEMORY', 'USAGE', key, 'SAMPLES', '0') or 0) <= bytes
end

-- Publishes a message, and tells how many subscribers heard it. A user who may not publish is no error: the others find out by their timers.
local function publish(key_channel, message)
  local heard = redis.pcall('PUBLISH', key_channel, message)
  return type(heard) == 'number' and heard or 0
end
