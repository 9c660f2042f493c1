-- The yield to outside waiters in both layouts, which yielding.rs explains. `key` is the yield record.

-- Returns when the last yield ends, and until when a poller waits. Both are 0 if there is no record, or if it was
-- written before the server's clock stepped back.
local function read_yield(key)
  local record = pcall('GETRANGE', key, '0', '255')
  local ends, polled = string.match(type(record) == 'string' and record or '', '^(%d+) (%d+)$')
  if ends and ends + 0 <= now + ${MAX_YIELD_US} and polled + 0 <= now + ${MAX_POLLS_FOR} * 1000 then
    return ends + 0, polled + 0
  end
  return 0, 0
end

-- Returns the milliseconds left of the current yield, if there is one.
local function yield_left(key)
  local ends = read_yield(key)
  return ends > now and math.ceil((ends - now) / 1000)
end

-- Takes and returns the results of `check` in `grant`. Refuses a free lock during a yield if the caller `yields`, and
-- records that a caller who met a holder polls for `ttl` milliseconds.
local function check_yield(key, yields, ttl, refusal, is_holder)
  if not refusal and not is_holder and yields == '1' then
    local left = yield_left(key)
    return left and {1, now, left}
  end
  if refusal and refusal[1] == 1 and ttl ~= '0' then
    local ends, polled = read_yield(key)
    polled = math.max(polled, now + ttl * 1000)
    if pcall('SET', key, integer(ends) .. ' ' .. integer(polled), 'KEEPTTL').ok then
      extend(key, ttl)
    end
  end
  return refusal, is_holder
end

-- Starts a yield at a release if one is due, and returns its length in milliseconds. `head_since` is the arrival time
-- of the head of the queue, if there is one.
local function start_yield(key, head_since)
  local ends, polled = read_yield(key)
  local ttl = head_since and ${QUEUE_TTL} or math.ceil((polled - now) / 1000)
  if ttl < 1 then
    -- The users of both layouts may delete a key in this way.
    pcall('PEXPIRE', key, '0')
    return nil
  end
  -- The first release only starts the count.
  local length = 0
  if ends > 0 then
    length = math.min(math.floor((now - ends) / ${YIELD_RATIO}), ${MAX_YIELD_US})
    if length < ${MIN_YIELD_US} or head_since and head_since <= ends then
      return nil
    end
  end
  pcall('SET', key, integer(now + length) .. ' ' .. integer(polled), 'PX', integer(ttl))
  return length > 0 and math.ceil(length / 1000)
end
