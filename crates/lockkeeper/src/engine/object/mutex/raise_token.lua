-- mutex/raise_token: raises the last recorded token to a floor, for a hold that several servers granted.
--
-- KEYS[1]  our token record: "last first size owner"
-- KEYS[2]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
--
-- ARGV[1]  the floor
-- ARGV[2]  owner id, used if the record no longer exists
-- ARGV[3]  TTL of the token record in milliseconds; a longer one is kept
--
-- Reply    {0, server time, last token}  done
--          TOKENEXHAUSTED                a token key holds no valid token
--
-- Cost     5 commands, 6 if KEYS[2] is raised, each O(1). A late request is harmless, because tokens only rise.
local floor = ARGV[1] + 0
if floor < 1 or floor >= ${NUMBER_LIMIT} or ARGV[3] + 0 < 1 then
  return redis.error_reply('ERR bad arguments')
end
local failure, last, first, size, owner = read_token(KEYS[1])
if failure then
  return failure
end
local failure, peer = read_token(KEYS[2], true)
if failure or peer and peer >= ${NUMBER_LIMIT} then
  return failure or redis.error_reply('TOKENEXHAUSTED ${TOKENS_EXHAUSTED}')
end
if not last then
  record_block(KEYS[1], nil, floor, '1', ARGV[2], ARGV[3])
elseif last < floor then
  -- The current owner keeps its block.
  call('SET', KEYS[1], table.concat({ARGV[1], first, size, owner}, ' '), 'KEEPTTL')
end
extend(KEYS[1], ARGV[3])
last = math.max(last or 0, floor)
if peer and peer < last then
  call('SET', KEYS[2], integer(last), 'KEEPTTL')
end
return {0, now, last}
