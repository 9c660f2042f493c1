-- The uncontended case of a mutex, for the first part of its acquire and release scripts and for its batch scripts.
--
-- This code runs without the check of permissions. So it changes a lock with one command, or with commands that it has
-- already run. If the server refuses one, it skips the lock, and the general case reports the error.

-- Whether none of these keys exists. If that holds for the side keys of a mutex, it has no waiters.
local function are_absent(...)
  return pcall('EXISTS', ...) == 0
end

-- Raises the mark to the token, and returns the grant record, unless the mark has reached the token. This is the first
-- write, which a server that is out of memory refuses. A token that is then not used does no harm.
local function take_token(key_clock, token)
  local mark = digits(token)
  local is_taken = pcall('ZADD', key_clock, 'GT', 'CH', mark, '') == 1
  return is_taken and mark .. ' 1 ' .. (token == now and mark or digits(now))
end

-- Takes the server time as the token for a request of `grant`, if that is uncontended and wants only one token.
-- Returns the grant record. The caller writes the hold.
local function take_time_as_token(key_yield)
  local is_simple = ARGV[3] == '1' and ARGV[2] + 0 >= 1 and not is_late(ARGV[4], ARGV[5])
  if is_simple and are_absent(KEYS[1], KEYS[3], key_yield) then
    local scores = pcall('ZMSCORE', KEYS[2], KEYS[1])
    return not scores.err and (scores[1] or 0) + 0 < now and take_token(KEYS[2], now)
  end
end

-- Grants each uncontended mutex, all with the same token. After the locks come two keys for each mutex, either of which
-- shows that it must be skipped. The clock key is the last.
--   write(i, key, owner, record, expiry)  writes a hold and returns true, or changes nothing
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
  local are_free = are_absent(unpack(keys, 1, 3 * count))
  local reply, is_taken, record = {0, now, token}, {}, nil
  for i = 1, count do
    local key, score = keys[i], scores[i + 1]
    local is_free = are_free or are_absent(key, keys[count + 2 * i - 1], keys[count + 2 * i])
    is_free = is_free and not is_taken[key] and not (score and token_after(score) > token)
    record = record or is_free and take_token(key_clock, token)
    if is_free and record and write(i, key, arguments[3 + i], record, expiry) then
      is_taken[key] = true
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
  local has_none = are_absent(unpack(KEYS, before + 1, before + count * #ARGV))
  for i = 1, #ARGV do
    local is_alone = has_none or are_absent(unpack(KEYS, before + count * (i - 1) + 1, before + count * i))
    local receivers = is_alone and remove(i, KEYS[2 * i - 1], ARGV[i]) and publish(KEYS[2 * i], '0') or -1
    if receivers ~= 0 then
      reply[#reply + 1], reply[#reply + 2] = i, receivers
    end
  end
  return reply
end
