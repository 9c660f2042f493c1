-- fenced_mutex/acquire: acquires the fenced mutex, or returns the time left of the current hold. The token is stored in
-- Redisson's key, which never expires.
--
-- KEYS[1]  the lock: a hash with one field, the owner id, whose value is 1
-- KEYS[2]  the token record of an ordinary mutex of this name: a floor, never changed here
-- KEYS[3]  Redisson's token, an integer without expiry
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[4]  response limit in microseconds: a use-by more than twice this far ahead is refused
--
-- Reply    {0, server time, token, 1}  granted; a retry gets the same token
--          {1, server time, PTTL}      held by another owner
--          {2, server time}            the use-by has passed or is too far ahead
--          {3, server time, kind}      a key holds another kind of object
--          TOKENEXHAUSTED              no token is left, or a token key is invalid
--
-- Cost     8 commands when granted, 5 when busy (3 more if the lock has no expiry), each O(1). All checks come before
--          the first write.
if ARGV[2] + 0 < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[3], ARGV[4]) then
  return {2, now}
end
local refusal, is_holder = check_mutex(ARGV[1])
if refusal then
  return refusal
end

local failure, token = read_token(KEYS[3], true)
if failure then
  return failure
end
token = token or 0
-- A holder keeps the last token, because no other was granted during its hold.
if not is_holder or token == 0 then
  local failure, floor = read_token(KEYS[2])
  token = math.max(token + 1, (floor or 0) + 1, now)
  if failure or token >= ${NUMBER_LIMIT} then
    return failure or redis.error_reply('TOKENEXHAUSTED ${TOKENS_EXHAUSTED}')
  end
  call('SET', KEYS[3], integer(token))
end
if is_holder then
  extend(KEYS[1], ARGV[2])
else
  call('HSET', KEYS[1], ARGV[1], '1')
  call('PEXPIRE', KEYS[1], ARGV[2])
end
return {0, now, token, 1}
