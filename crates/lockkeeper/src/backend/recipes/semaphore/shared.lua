-- Functions for the scripts of both semaphores.

-- Returns the stored counter, which does not include expired permits yet. The results are those of `read_counter`.
local function read_available(name)
  return read_counter(name, name == 'semaphore')
end

-- Publishes the number of available permits if it is positive. Returns the number of receivers.
local function announce(available)
  return available > 0 and publish(KEYS.channel, available) or 0
end

-- Stores a declared total over the counter `available`, and returns the new counter. Returns nil instead of replacing a
-- number without leased permits or a kind record, which may be the application's data.
local function declare(total, available)
  local leased = call('ZCOUNT', KEYS.leased, 0, '+inf')
  local declared = total - leased
  if declared ~= available then
    if available and leased == 0 and kind_on_record(KEYS.kind_record) ~= 'semaphore' then
      return nil
    end
    call('SET', KEYS.counter, integer(declared), 'KEEPTTL')
  end
  record_kind('semaphore')
  return declared
end

-- Makes expired permits available again, and returns the new count. INCRBY comes first, so that a server that is out of
-- memory refuses the script before it has changed anything.
local function reclaim(available)
  local expired = call('ZCOUNT', KEYS.leased, 0, now_ms)
  if expired > 0 then
    available = call('INCRBY', KEYS.counter, expired)
    call('ZREMRANGEBYSCORE', KEYS.leased, 0, now_ms)
    announce(available)
  end
  return available
end

-- Changes the expiry of a held permit and restores it, for the same reason as in `extend_and_replicate`. Redis does not
-- replicate a ZADD of the score that a member already has.
local function replicate_permit(key, id)
  call('ZADD', key, 'XX', 'INCR', 1, id)
  call('ZADD', key, 'XX', 'INCR', -1, id)
end

-- Decodes permit ids of 32 hex digits each into the stored bytes. Returns nil if the string is malformed.
local function decode_ids(text)
  local ids = {}
  for digits in string.gmatch(text, string.rep('%x', 32)) do
    ids[#ids + 1] = string.gsub(digits, '%x%x', function(pair)
      return string.char(tonumber(pair, 16))
    end)
  end

  if #ids == 0 or #text ~= 32 * #ids then
    return nil
  end
  return ids
end

-- Reclaims expired permits and calls `apply`, but only once for each idempotency key. `apply` gets the number of
-- available permits, or nil if the semaphore does not exist. Returns the script's reply.
local function change_permits(apply)
  return idempotent(KEYS.result, function()
    local available, other = read_available(ARGV.kind)
    if other then
      return {${WRONG_KIND}, now, other}
    end
    if available and ARGV.kind == 'semaphore' then
      available = reclaim(available)
    end
    return apply(available)
  end)
end
