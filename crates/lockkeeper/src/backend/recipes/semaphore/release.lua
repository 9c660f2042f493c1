-- semaphore/release: releases leased permits, reclaims expired ones, and publishes the new count.
--
-- KEYS[1]  the counter of available permits
-- KEYS[2]  the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the signal channel
--
-- ARGV[1]  the permit ids, 32 hex digits each
--
-- Reply    {0, server time, receivers}  all were held, and are released
--          {1, server time}             some were not held; the others are released
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     9 commands plus 2 per id, each O(log(held)), and O(subscribers). The first write is a removal, so it works
--          when the server is out of memory.
local ids = decode_ids(ARGV[1])
if not ids then
  return redis.error_reply('ERR bad arguments')
end
local available, other = read_available('semaphore')
if other then
  return {3, now, other}
end
local removed, held = 0, 0
for _, id in ipairs(ids) do
  local expiry = call('ZSCORE', KEYS[2], id)
  if expiry then
    call('ZREM', KEYS[2], id)
    removed = removed + 1
    if tonumber(expiry) > now_ms then
      held = held + 1
    end
  end
end
if removed == 0 then
  return {1, now}
end
removed = removed + call('ZREMRANGEBYSCORE', KEYS[2], 0, now_ms)
if not available then
  -- The semaphore was removed, and its permits with it.
  return {1, now}
end
local receivers = announce(call('INCRBY', KEYS[1], removed))
return held == #ids and {0, now, receivers} or {1, now}
