-- The start of the small scripts that acquire an uncontended mutex.

-- Takes the server time as the token of a free lock without waiters. Returns the grant record; or nothing, and the reply
-- that declines the request.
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
  -- This is the first write, which a server that is out of memory refuses. A token that is then not used does no harm.
  local token = string.format('%s%06d', time[1], time[2])
  if pcall('ZADD', KEYS[2], 'GT', 'CH', token, '') ~= 1 then
    return nil, -1
  end
  return token .. ' 1 ' .. token
end
