-- The common part of the scripts that acquire or release several mutexes for different owners.

-- Grants each uncontended mutex, all with the same token. After the locks come two keys for each mutex, either of which
-- shows that it must be skipped. The clock key is the last.
--   write(i, key, owner, record, expiry)  writes a hold
local function grant_batch(write)
  if ARGV[3] + 0 < 1 then
    return redis.error_reply('ERR bad arguments')
  end
  if is_late(ARGV[1], ARGV[2]) then
    return {2, now}
  end
  -- Locals are faster than globals.
  local keys, arguments, count, key_clock = KEYS, ARGV, #ARGV - 3, KEYS[#KEYS]
  local scores = pcall('ZMSCORE', key_clock, '', unpack(keys, 1, count))
  local token, expiry = token_after(scores[1]), integer(now_ms + ARGV[3])
  if scores.err or token >= ${NUMBER_LIMIT} then
    return {1, now}
  end
  local are_free = call('EXISTS', unpack(keys, 1, 3 * count)) == 0
  local reply, is_taken, record = {0, now, token}, {}, nil
  for i = 1, count do
    local key, score = keys[i], scores[i + 1]
    local is_free = are_free or call('EXISTS', key, keys[count + 2 * i - 1], keys[count + 2 * i]) == 0
    if is_free and not is_taken[key] and not (score and token_after(score) > token) then
      -- A server that is out of memory refuses only the first write.
      if not record then
        local mark = digits(token)
        call('ZADD', key_clock, mark, '')
        record = mark .. ' 1 ' .. (token == now and mark or digits(now))
      end
      is_taken[key] = true
      write(i, key, arguments[3 + i], record, expiry)
    else
      reply[#reply + 1], reply[#reply + 2] = i, -1
    end
  end
  return reply
end

-- Releases mutexes and wakes their subscribers. After the locks and channels come `count` keys for each mutex, any of
-- which shows that it has waiters and is skipped.
--   remove(i, key, owner)  ends the hold and returns true, or changes nothing
local function release_batch(count, remove)
  local reply, before = {0, now}, 2 * #ARGV
  local has_none = pcall('EXISTS', unpack(KEYS, before + 1, before + count * #ARGV)) == 0
  for i = 1, #ARGV do
    local is_alone = has_none or pcall('EXISTS', unpack(KEYS, before + count * (i - 1) + 1, before + count * i)) == 0
    local receivers = is_alone and remove(i, KEYS[2 * i - 1], ARGV[i]) and publish(KEYS[2 * i], '0') or -1
    if receivers ~= 0 then
      reply[#reply + 1], reply[#reply + 2] = i, receivers
    end
  end
  return reply
end
