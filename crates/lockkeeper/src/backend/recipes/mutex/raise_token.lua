-- mutex/raise_token: raises the last recorded token to a floor, for a hold that several servers granted.
--
-- KEYS[1]  our token record: "token", or "last first size"
-- KEYS[2]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
--
-- ARGV[1]  the floor
-- ARGV[2]  TTL of the token record in milliseconds; a longer one is kept
--
-- Reply    {0, server time, last token}  done
--          TOKENEXHAUSTED                a token key holds no valid token
--
-- Cost     5 commands, 6 if KEYS[2] is raised, each O(1). A late request is harmless, because tokens only rise.
local floor = ARGV[1] + 0
if floor < 1 or floor >= ${NUMBER_LIMIT} or ARGV[2] + 0 < 1 then
  return redis.error_reply('ERR bad arguments')
end
local failure, last, first, size = read_token(KEYS[1])
if failure then
  return failure
end
local failure, peer = read_token(KEYS[2], true)
if failure then
  return failure
end
if not last then
  call('SET', KEYS[1], ARGV[1] .. ' 0 0', 'PX', ARGV[2])
elseif last < floor then
  -- The holder keeps its block.
  call('SET', KEYS[1], table.concat({ARGV[1], first or '0', size}, ' '), 'KEEPTTL')
end
extend(KEYS[1], ARGV[2])
last = math.max(last or 0, floor)
if peer and peer < last then
  call('SET', KEYS[2], integer(last), 'KEEPTTL')
end
return {0, now, last}
