-- Functions for the latch, with the keys of latch/count_down.

-- Returns the count, or 0 if there is no latch. If the keys hold something else, the second result is its kind.
local function read_count()
  local count, other = read_counter('latch')
  return count or 0, other or count and count < 1 and 'string'
end

-- Runs `apply` once per idempotency key, with the count.
local function change_count(apply)
  return idempotent(KEYS[5], function()
    local count, other = read_count()
    return other and {3, now, other} or apply(count)
  end)
end

-- Deletes the latch, records how it ended, and publishes a message.
local function end_latch(how, message)
  call('DEL', KEYS[1], KEYS[3])
  call('SET', KEYS[6], how .. ' ' .. integer(now), 'PX', '${LATCH_END_TTL}')
  publish(KEYS[4], message)
end
