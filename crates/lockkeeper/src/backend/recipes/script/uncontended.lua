-- The common start of the cheap scripts that acquire an uncontended mutex.
--
-- Such a script handles only the simplest case: the lock is free, no waiter is on record, and the server time can serve
-- as the fencing token. In any other case it declines, and the client runs the general script.
--
-- KEYS[1] is the lock, KEYS[2] the clock key, KEYS[3] Redisson's token and KEYS[4] the yield record.

-- Reserves the server time as the token of a free lock without waiters, and returns the grant record. Otherwise returns
-- nil and the reply that declines: 0 if the reason concerns only this name, and -1 if it may concern all names.
local function take_time_as_token()
  if is_late(ARGV[3], ARGV[4]) then
    return nil, -1
  end
  if pcall('EXISTS', KEYS[1], KEYS[3], KEYS[4]) ~= 0 then
    return nil, 0
  end
  local reserved = pcall('ZMSCORE', KEYS[2], KEYS[1])
  if reserved.err or (reserved[1] or 0) + 0 >= now then
    return nil, 0
  end
  -- ZADD is the first write, so a server that is out of memory refuses it. If the script declines after this write, the
  -- token stays unused, which does no harm.
  local token = string.format('%s%06d', time[1], time[2])
  if pcall('ZADD', KEYS[2], 'GT', 'CH', token, '') ~= 1 then
    return nil, -1
  end
  return token .. ' 1 ' .. token
end
