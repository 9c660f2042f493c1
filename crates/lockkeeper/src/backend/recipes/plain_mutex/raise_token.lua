-- plain_mutex/raise_token: adopts the token of a hold that several servers granted (plain layout).
--
-- KEYS[1]  the clock key: a sorted set of the last tokens
-- KEYS[2]  the lock: a string, the owner id
-- KEYS[3]  the grant record: "first size since"
--
-- ARGV[1]  the token
-- ARGV[2]  owner id
--
-- Reply    {0, server time, token}  done, also if this owner does not hold the lock here
--          TOKENEXHAUSTED           the clock key is invalid
--
-- Cost     5 commands, each O(log(blocks)). A late request is harmless, because tokens only rise.
return raise_token(string_or_empty(KEYS[2]) == ARGV[2] and string_or_empty(KEYS[3]), function(record)
  call('SET', KEYS[3], record, 'KEEPTTL')
end)
