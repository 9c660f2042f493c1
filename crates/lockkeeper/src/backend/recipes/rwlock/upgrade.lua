--!df flags=allow-undeclared-keys
-- rwlock/upgrade: turns the only read hold into the write hold (Redisson's layout).
--
-- KEYS[1]  the lock: a hash of `mode` and each holder's hold count
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the prefix of the keys of all read holds
-- KEYS[5]  the key of the read hold, whose TTL is its lease
-- KEYS[6]  the grant record: "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  owner id of the read hold
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, PTTL}                 there are other readers
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          {4, server time}                       the read hold does not exist
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     17 commands when granted, and up to 2 per reader. With more than ${MAX_READ_HOLDS} read holds, the lock
--          counts as held until it expires.
local function check(owner)
  local mode, kind = mode_of(KEYS[1])
  if kind then
    return {3, now, kind}
  end
  if mode == 'write' and call('HEXISTS', KEYS[1], owner) == 1 then
    return nil, true
  end
  local reader = ARGV[6]
  if mode ~= 'read' or call('HEXISTS', KEYS[1], reader) == 0 or call('PTTL', KEYS[5]) <= 0 then
    return {4, now}
  end
  return longest_read_ttl(KEYS[1], KEYS[4], reader, true) ~= 0 and {1, now, call('PTTL', KEYS[1])}
end

return grant(check, function(owner, record)
  call('UNLINK', KEYS[1], KEYS[5])
  call('HSET', KEYS[1], 'mode', 'write', owner, '1')
  call('PEXPIRE', KEYS[1], ARGV[2])
  call('SET', KEYS[6], record, 'PX', ARGV[2])
end, KEYS[6])
