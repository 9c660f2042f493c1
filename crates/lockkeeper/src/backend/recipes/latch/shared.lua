-- Functions for the latch's scripts.

-- Returns the count, or 0 if there is no latch. If the keys hold something else, the second result is its kind.
local function read_count()
  local count, other = read_counter('latch')
  if count and count < 1 then
    return count, 'string'
  end
  return count or 0, other
end

-- Calls `apply` with the current count, but only once for each idempotency key. Returns the script's reply.
local function change_count(apply)
  return idempotent(KEYS.result, function()
    local count, other = read_count()
    return other and {${WRONG_KIND}, now, other} or apply(count)
  end)
end

-- Deletes the latch, records how it ended, and publishes a message.
local function end_latch(how, message)
  call('DEL', KEYS.counter, KEYS.kind_record)
  call('SET', KEYS.end_record, how .. ' ' .. integer(now), 'PX', '${LATCH_END_TTL}')
  publish(KEYS.channel, message)
end
