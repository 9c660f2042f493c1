-- mutex/raise_token: adopts the fencing token that a quorum has chosen for a hold, so that this node's later tokens are
-- higher (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record with the hold's tokens
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
--
-- ARGV[1]  the token
-- ARGV[2]  owner id
-- ARGV[3]  the time of the server that chose the token, in microseconds
--
-- Reply    {0, server time, token}  done
--          {4, server time}         this owner does not hold the lock here
--          TOKENEXHAUSTED           the clock key is invalid
--
-- Cost     up to 12 commands, each O(log(clock key size)). A late request is harmless, because tokens only rise.
local field = ARGV[2] .. '${GRANT_SUFFIX}'
if kind_of(KEYS[1]) ~= 'hash' or call('HEXISTS', KEYS[1], ARGV[2]) == 0 then
  return {4, now}
end
return raise_token(call('HGET', KEYS[1], field), function(record)
  call('HSET', KEYS[1], field, record)
end)
