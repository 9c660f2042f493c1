-- semaphore/release: releases leased permits, reclaims expired ones, and publishes the new count.
--
-- KEYS[1]  counter      the counter of available permits
-- KEYS[2]  leased       the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  channel      the signal channel
--
-- ARGV[1]  ids          the permit ids, 32 hex digits each
--
-- Reply    {${DONE}, server time, receivers}   all were held, and are released
--          {${NOT_THERE}, server time}         some were not held; the others are released
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     9 commands plus 2 per id, each O(log(held)), and O(subscribers). The first write is a removal, so it works
--          when the server is out of memory.
local ids = decode_ids(ARGV.ids)
if not ids then
  return redis.error_reply('ERR bad arguments')
end

local available, other = read_available('semaphore')
if other then
  return {${WRONG_KIND}, now, other}
end

local removed = 0
local held = 0
for _, id in ipairs(ids) do
  local expiry = call('ZSCORE', KEYS.leased, id)
  if expiry then
    call('ZREM', KEYS.leased, id)
    removed = removed + 1
    if tonumber(expiry) > now_ms then
      held = held + 1
    end
  end
end
if removed == 0 then
  return {${NOT_THERE}, now}
end

removed = removed + call('ZREMRANGEBYSCORE', KEYS.leased, 0, now_ms)
if not available then
  -- The semaphore was removed, and its permits with it.
  return {${NOT_THERE}, now}
end

local receivers = announce(call('INCRBY', KEYS.counter, removed))
return held == #ids and {${DONE}, now, receivers} or {${NOT_THERE}, now}
