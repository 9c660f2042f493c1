-- shared/signal: tells that a lock of Redisson's layout is free. It stands between the header and the body of a script.

-- How many fair waiters are told at most, should none of them hear.
local MOST_CALLED = 64

-- Tells all who may take it: those who listen on the lock's channel, and the first fair waiter that hears. Tells how many heard. A user who
-- may not publish still frees: the others find out by their timers.
local function signal(key_channel, key_fair_queue, message)
  local told = publish(key_channel, message)
  local waiters = redis.pcall('LRANGE', key_fair_queue, 0, MOST_CALLED - 1)
  for _, waiter in ipairs(waiters.err and {} or waiters) do
    local heard = redis.pcall('PUBLISH', key_channel .. ':' .. waiter, '0')
    if type(heard) ~= 'number' then
      break
    end
    if heard > 0 then
      return told + heard
    end
  end
  return told
end
