-- plain_mutex/raise_token: adopts the fencing token that a quorum has chosen for a hold, so that this node's later
-- tokens are higher (plain layout).
--
-- KEYS[1]  the lock: a string with the owner id of the holder
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  the grant record: "<first token> <number of tokens> <time of the grant>"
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
if string_or_empty(KEYS[1]) ~= ARGV[2] then
  return {4, now}
end
return raise_token(string_or_empty(KEYS[3]), function(record)
  call('SET', KEYS[3], record, 'KEEPTTL')
end)
