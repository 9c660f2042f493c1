-- mutex/raise_token: adopts the token of a hold that several servers granted (Redisson's layout).
--
-- KEYS[1]  the clock key: a sorted set of the last tokens
-- KEYS[2]  the lock: a hash of the owner id, whose value is 1, and its grant record
--
-- ARGV[1]  the token
-- ARGV[2]  owner id
--
-- Reply    {0, server time, token}  done, also if this owner does not hold the lock here
--          TOKENEXHAUSTED           the clock key is invalid
--
-- Cost     4 commands, each O(log(blocks)). A late request is harmless, because tokens only rise.
local field = ARGV[2] .. '${GRANT_SUFFIX}'
return raise_token(pcall('HGET', KEYS[2], field), function(record)
  call('HSET', KEYS[2], field, record)
end)
