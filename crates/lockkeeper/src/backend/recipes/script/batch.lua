-- The common part of the scripts that acquire or release several mutexes for different owners.

-- Whether a lock can be granted with the server time as its token, given that `found` of its keys exist. Only the token
-- record may exist, and its last token must be a recent time.
local function is_uncontended(found, key_record)
  -- A time has 16 digits, so this reads the first word of a valid record.
  local last = found == 1 and tonumber(pcall('GETRANGE', key_record, '0', '16'))
  return found == 0 or last and last < now and last > now - 1e12
end

-- Grants each uncontended mutex. A lock is a string, unless `write_hash(key, owner)` is given.
local function grant_batch(write_hash)
  if ARGV[3] + 0 < 1 or ARGV[4] + 0 < 1 then
    return redis.error_reply('ERR bad arguments')
  end
  if is_late(ARGV[1], ARGV[2]) then
    return {2, now}
  end
  local keys, count, token = KEYS, #ARGV - 4, integer(now)
  -- Usually only token records exist, and then for all names or for none.
  local records = call('EXISTS', unpack(KEYS, 1, 3 * count)) == 0 and call('EXISTS', unpack(KEYS, 3 * count + 1))
  local each_has = records == 0 and 0 or records == count and 1
  -- `keyed` collects the keys and values of the strings.
  local reply, granted, is_taken, keyed, size = {0, now}, {}, {}, {}, 0
  for i = 1, count do
    local key, key_record = keys[3 * i - 2], keys[3 * count + i]
    local found = each_has or call('EXISTS', key, keys[3 * i - 1], keys[3 * i], key_record)
    -- Nothing is written yet, so the server does not show that an earlier member has the same key.
    if not (is_taken[key] or is_taken[key_record]) and is_uncontended(found, key_record) then
      granted[#granted + 1], is_taken[key], is_taken[key_record] = i, true, true
      keyed[size + 1], keyed[size + 2], size = key_record, token, size + 2
      if not write_hash then
        keyed[size + 1], keyed[size + 2], size = key, ARGV[4 + i], size + 2
      end
    else
      reply[#reply + 1], reply[#reply + 2] = i, -1
    end
  end
  local expiry, record_expiry = integer(now_ms + ARGV[3]), integer(now_ms + ARGV[4])
  -- MSET and PEXPIREAT cost a quarter less than SET for each key. But a forbidden PEXPIREAT would leave keys without
  -- expiry, so it is tried on one record. SET comes first, because only the first write can be refused for memory.
  local may_write = size > 0 and pcall('SET', keyed[1], token, 'PX', ARGV[4]).ok
  if not may_write or pcall('PEXPIREAT', keyed[1], record_expiry) ~= 1 or pcall('MSET', unpack(keyed)).err then
    return {1, now}
  end
  for _, i in ipairs(granted) do
    call('PEXPIREAT', keys[3 * count + i], record_expiry)
  end
  for _, i in ipairs(granted) do
    if write_hash then
      write_hash(keys[3 * i - 2], ARGV[4 + i])
    end
    call('PEXPIREAT', keys[3 * i - 2], expiry)
  end
  return reply
end

-- Releases mutexes and wakes their subscribers. After the locks and channels come `count` keys for each mutex, any of
-- which shows that it has waiters and is skipped.
--   remove(key, owner)  ends the hold and returns true, or changes nothing
local function release_batch(count, remove)
  local reply, before = {0, now}, 2 * #ARGV
  local has_none = pcall('EXISTS', unpack(KEYS, before + 1)) == 0
  for i = 1, #ARGV do
    local is_alone = has_none or pcall('EXISTS', unpack(KEYS, before + count * (i - 1) + 1, before + count * i)) == 0
    local receivers = is_alone and remove(KEYS[2 * i - 1], ARGV[i]) and publish(KEYS[2 * i], '0') or -1
    if receivers ~= 0 then
      reply[#reply + 1], reply[#reply + 2] = i, receivers
    end
  end
  return reply
end
