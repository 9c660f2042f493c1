-- Fencing tokens, and the common part of all scripts that grant them. store/token.rs explains the token record.

-- Reads our token record, or Redisson's token if `is_peer`. Returns an error reply or false, then the last token,
-- and the first token and size of the holder's block if known. Returns nothing if the key does not exist.
local function read_token(key, is_peer)
  local text = get_string(key)
  if type(text) ~= 'string' then
    if not text or is_failure(text) then
      return text
    end
    text = ''
  end
  local last, block = string.match(text, '^(%d+)(.*)$')
  local first, size = last, '1'
  if block ~= '' then
    first, size = string.match(not is_peer and block or '', '^ (%d+) (%d+)$')
  end
  last = first and last + 0
  if not last or last >= ${NUMBER_LIMIT} then
    return redis.error_reply('TOKENEXHAUSTED ${TOKENS_EXHAUSTED}')
  end
  return false, last, size ~= '0' and first, size
end

-- Finds the next block of `size` tokens: above `last` and Redisson's token, and not below the server time. Returns
-- an error reply or false, the first token, and `key_peer` if that key exists.
local function next_block(key_peer, last, size)
  local failure, peer
  -- Most names have no such key, and reading a missing key takes two commands.
  if call('EXISTS', key_peer) == 1 then
    failure, peer = read_token(key_peer, true)
  end
  local first = math.max((last or 0) + 1, (peer or 0) + 1, now)
  -- The parentheses keep every intermediate result exact.
  if not failure and first + (size - 1) >= ${NUMBER_LIMIT} then
    failure = redis.error_reply('TOKENEXHAUSTED ${TOKENS_EXHAUSTED}')
  end
  return failure, first, peer and key_peer
end

-- Records a block, and raises Redisson's token if `key_peer` is given. `size` and the returned first token are strings.
local function record_block(key_record, key_peer, first, size, ttl)
  -- Formatting a number is slow. Usually the token is the time, whose digits are at hand.
  local token = first == now and now % 1e6 >= 1e5 and time[1] .. time[2] or string.format('%.0f', first)
  local last = size == '1' and token or string.format('%.0f', first + (size - 1))
  call('SET', key_record, size == '1' and token or last .. ' ' .. token .. ' ' .. size, 'PX', ttl)
  if key_peer then
    call('SET', key_peer, last, 'KEEPTTL')
  end
  return token
end

-- Grants a lock with a block of tokens. Reads the first three keys and the first six arguments.
--   check(owner)         returns the reply that refuses the request; or nothing, and whether the owner is the holder
--   write(owner, token)  writes a new hold
local function grant(check, write)
  local owner, size = ARGV[1], ARGV[4] + 0
  if ARGV[2] + 0 < 1 or ARGV[3] + 0 < 1 or size < 1 then
    return redis.error_reply('ERR bad arguments')
  end
  if is_late(ARGV[5], ARGV[6]) then
    return {2, now}
  end
  local refusal, is_holder = check(owner)
  if refusal then
    return refusal
  end
  local failure, last, known_first, known_size = read_token(KEYS[2])
  if failure then
    return failure
  end
  if is_holder and known_first then
    extend(KEYS[1], ARGV[2])
    extend(KEYS[2], ARGV[3])
    return {0, now, tonumber(known_first), tonumber(known_size)}
  end
  local failure, first, key_peer = next_block(KEYS[3], last, size)
  if failure then
    return failure
  end
  local token = record_block(KEYS[2], key_peer, first, ARGV[4], ARGV[3])
  if is_holder then
    extend(KEYS[1], ARGV[2])
  else
    write(owner, token)
  end
  return {0, now, first, size}
end
