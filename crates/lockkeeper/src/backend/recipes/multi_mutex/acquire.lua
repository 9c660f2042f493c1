-- multi_mutex/acquire: acquires several mutexes, all or none, or returns which one is held and for how long.
--
-- KEYS[1..n]      the locks: hashes with one field, the owner id, whose value is 1
-- KEYS[n+1..2n]   our token records: "token", or "last first size"
-- KEYS[2n+1..3n]  Redisson's tokens: floors for ours, raised if they exist, never created
-- KEYS[3n+1..4n]  the signal channels
-- KEYS[4n+1..5n]  the fair queues
--
-- ARGV[1]         owner id
-- ARGV[2]         lease in milliseconds
-- ARGV[3]         TTL of the token records in milliseconds
-- ARGV[4]         use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]         response limit in microseconds: a use-by more than twice this far ahead is refused
--
-- Reply           {0, server time, token, ..}    granted, one token per lock; a retry gets the same tokens
--                 {1, server time, PTTL, -1, i}  another owner holds lock i; this owner's other locks are released
--                 {2, server time}               the use-by has passed or is too far ahead
--                 {3, server time, kind, i}      key i holds another kind of object
--                 TOKENEXHAUSTED                 no token is left, or a token key is invalid
--
-- Cost            7 commands per lock when granted; when busy 3 per lock plus 1, and 4 more if the lock has no expiry;
--                 each O(1). All checks come before the first grant.
local owner, count = ARGV[1], #KEYS / 5
if ARGV[2] + 0 < 1 or ARGV[3] + 0 < 1 or count < 1 or count ~= math.floor(count) then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[4], ARGV[5]) then
  return {2, now}
end

local ours, busy = {}, nil
for i = 1, count do
  local key = KEYS[i]
  local kind = kind_of(key)
  if kind ~= 'none' then
    if kind ~= 'hash' then
      return {3, now, kind, i}
    end
    if call('HEXISTS', key, owner) == 1 then
      ours[i] = true
    else
      busy = busy or i
    end
  end
end
local left = busy and call('PTTL', KEYS[busy])
if left == -1 and is_data(KEYS[busy]) then
  return {3, now, 'hash', busy}
end
if busy then
  -- Holding some locks while waiting for the others could deadlock.
  for i = 1, count do
    if ours[i] then
      call('HDEL', KEYS[i], owner)
      signal(KEYS[3 * count + i], KEYS[4 * count + i], '0')
    end
  end
  return {1, now, left, -1, busy}
end

local tokens, is_known, peer_keys = {}, {}, {}
for i = 1, count do
  local failure, last, first = read_token(KEYS[count + i])
  if ours[i] and first then
    tokens[i], is_known[i] = tonumber(first), true
  elseif not failure then
    failure, tokens[i], peer_keys[i] = next_block(KEYS[2 * count + i], last, 1)
  end
  if failure then
    return failure
  end
end

local reply = {0, now}
for i = 1, count do
  if is_known[i] then
    extend(KEYS[count + i], ARGV[3])
  else
    record_block(KEYS[count + i], peer_keys[i], tokens[i], '1', ARGV[3])
  end
  if ours[i] then
    extend(KEYS[i], ARGV[2])
  else
    call('HSET', KEYS[i], owner, '1')
    call('PEXPIRE', KEYS[i], ARGV[2])
  end
  reply[i + 2] = tokens[i]
end
return reply
