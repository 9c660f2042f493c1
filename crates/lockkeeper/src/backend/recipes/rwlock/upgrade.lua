--!df flags=allow-undeclared-keys
-- rwlock/upgrade: turns the only read hold into the write hold (Redisson's layout).
--
-- KEYS[1]  lock          a hash of `mode` and each holder's hold count
-- KEYS[2]  clock         a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  peer_token    Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  hold_prefix   the prefix of the keys of all read holds
-- KEYS[5]  read_hold     the key of the read hold, whose TTL is its lease
-- KEYS[6]  grant_record  "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner         owner id
-- ARGV[2]  lease         in milliseconds
-- ARGV[3]  max_tokens    the maximum number of fencing tokens to reserve
-- ARGV[4]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[5]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[6]  reader        owner id of the read hold
--
-- Reply    {${DONE}, server time, first token, tokens}  granted; a retry gets the same tokens
--          {${BUSY}, server time, PTTL}                 there are other readers
--          {${LATE}, server time}                       the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}           a key holds another kind of object
--          {${NOT_HELD}, server time}                   the read hold does not exist
--          TOKENEXHAUSTED                               no token is left, or a token key is invalid
--
-- Cost     18 commands when granted, and up to 2 per reader. With more than ${MAX_READ_HOLDS} read holds, the lock
--          counts as held until it expires.
local function check(owner)
  local mode, kind = mode_of(KEYS.lock)
  if kind then
    return {${WRONG_KIND}, now, kind}
  end
  if mode == 'write' and call('HEXISTS', KEYS.lock, owner) == 1 then
    return nil, true
  end

  local reader = ARGV.reader
  if mode ~= 'read' or call('HEXISTS', KEYS.lock, reader) == 0 or call('PTTL', KEYS.read_hold) <= 0 then
    return {${NOT_HELD}, now}
  end
  return has_live_reader(reader) and {${BUSY}, now, call('PTTL', KEYS.lock)}
end

return grant(check, function(owner, record)
  call('UNLINK', KEYS.lock, KEYS.read_hold)
  call('HSET', KEYS.lock, 'mode', 'write', owner, '1')
  call('PEXPIRE', KEYS.lock, ARGV.lease)
  call('SET', KEYS.grant_record, record, 'PX', ARGV.lease)
end, KEYS.grant_record)
