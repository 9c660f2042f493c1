-- Functions for the scripts of the read-write lock. All times are milliseconds.
--
-- hash.rs explains how the holds are stored.

-- Returns the mode of the lock, or nil if it is free. If the key holds something else, the second result is its type.
local function mode_of(key)
  local kind = call('TYPE', key).ok
  if kind == 'none' then
    return nil
  end

  local mode = kind == 'hash' and call('HSTRLEN', key, 'mode') <= 5 and call('HGET', key, 'mode')
  if mode == 'read' or mode == 'write' then
    return mode
  end
  return nil, kind
end

-- Whether the hash has more read holds than one script may examine. `fields` is the reply to HGETALL, and the holds of
-- the owner `except` are not counted.
local function has_too_many_holds(fields, except)
  local holds = 0
  for i = 1, #fields, 2 do
    if fields[i] ~= 'mode' and fields[i] ~= except and string.find(fields[i + 1], '^%d+$') then
      holds = holds + tonumber(fields[i + 1])
    end
  end
  return holds > ${MAX_READ_HOLDS}
end

-- Returns the longest TTL of one owner's read holds, or 0 if all have expired. If `first` is true, it stops at the
-- first hold that has not expired.
local function reader_ttl(key_prefix, owner, holds, first)
  local longest = 0
  for number = 1, string.find(holds, '^%d+$') and tonumber(holds) or 0 do
    local key_hold = key_prefix .. owner .. ':rwlock_timeout:' .. number
    longest = math.max(longest, call('PTTL', key_hold))
    if first and longest > 0 then
      break
    end
  end
  return longest
end

-- Like `reader_ttl`, for all owners other than `except`. Returns nil if there are too many holds to examine. They then
-- count as held until the hash expires.
local function longest_read_ttl(key, key_prefix, except, first)
  local fields = is_small(key, ${MAX_READ_HOLDS} + 1, 1048576) and call('HGETALL', key)
  if not fields or has_too_many_holds(fields, except) then
    return nil
  end

  local longest = 0
  for i = 1, #fields, 2 do
    if fields[i] ~= 'mode' and fields[i] ~= except then
      longest = math.max(longest, reader_ttl(key_prefix, fields[i], fields[i + 1], first))
      if first and longest > 0 then
        break
      end
    end
  end
  return longest
end

-- Whether the first few fields of the hash include a live reader other than `except`. HSCAN also returns the values, of
-- whatever size, so this reads about one field at a time, and stops at the first that no reader would have written.
local function has_live_sample(except)
  local cursor = '0'
  for _ = 1, ${FEW_READERS} do
    local page = call('HSCAN', KEYS.lock, cursor, 'COUNT', '1')
    local fields = page[2]
    for i = 1, #fields, 2 do
      local owner, holds = fields[i], fields[i + 1]
      if #owner + #holds > 256 then
        return false
      end
      if holds == '1' and owner ~= except and reader_ttl(KEYS.hold_prefix, owner, holds) > 0 then
        return true
      end
    end

    cursor = page[1]
    if cursor == '0' then
      break
    end
  end
  return false
end

-- Whether a reader other than `except` holds the lock, or there are too many holds to examine.
local function has_live_reader(except)
  local readers = call('HLEN', KEYS.lock) - 1
  if readers > ${MAX_READ_HOLDS} then
    return true
  end
  if readers > ${FEW_READERS} and has_live_sample(except) then
    return true
  end
  return longest_read_ttl(KEYS.lock, KEYS.hold_prefix, except, true) ~= 0
end
