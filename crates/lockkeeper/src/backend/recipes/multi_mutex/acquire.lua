-- multi_mutex/acquire: acquires several mutexes, all or none, or returns which one is held and for how long.
--
-- KEYS[1..n]      the locks: hashes of the owner id, whose value is 1, and its grant record
-- KEYS[n+1..2n]   Redisson's tokens: floors for ours, raised if they exist, never created
-- KEYS[2n+1..3n]  the signal channels
-- KEYS[3n+1..4n]  the fair queues
-- KEYS[4n+1]      the clock key: a sorted set of the last tokens
--
-- ARGV[1]         owner id
-- ARGV[2]         lease in milliseconds
-- ARGV[3]         use-by: the server time in microseconds after which this request has no effect
-- ARGV[4]         response limit in microseconds: a use-by more than twice this far ahead is refused
--
-- Reply           {0, server time, token, ..}    granted, one token per lock; a retry gets the same tokens
--                 {1, server time, PTTL, -1, i}  another owner holds lock i; this owner's other locks are released
--                 {2, server time}               the use-by has passed or is too far ahead
--                 {3, server time, kind, i}      key i holds another kind of object
--                 TOKENEXHAUSTED                 no token is left, or a token key is invalid
--
-- Cost            6 commands per lock when granted; when busy 3 per lock plus 1, and 4 more if the lock has no expiry;
--                 each O(log(blocks)). All checks come before the first grant.
local owner, count = ARGV[1], (#KEYS - 1) / 4
if ARGV[2] + 0 < 1 or count < 1 or count ~= math.floor(count) then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[3], ARGV[4]) then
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
      end_hold(KEYS[i], owner)
      signal(KEYS[2 * count + i], KEYS[3 * count + i], '0')
    end
  end
  return {1, now, left, -1, busy}
end

local reply, blocks = {0, now}, {}
for i = 1, count do
  local first = ours[i] and parse_grant(call('HGET', KEYS[i], owner .. '${GRANT_SUFFIX}'))
  if not first then
    local failure, block = next_block(KEYS[i], KEYS[#KEYS], KEYS[count + i], 1)
    if failure then
      return failure
    end
    first, blocks[i] = block.first, block
  end
  reply[i + 2] = first
end

for i = 1, count do
  local record = blocks[i] and take_block(blocks[i])
  if ours[i] then
    extend(KEYS[i], ARGV[2])
  else
    write_hold(KEYS[i], owner, record, ARGV[2])
  end
end
return reply
