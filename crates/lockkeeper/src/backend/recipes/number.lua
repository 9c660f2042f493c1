-- Reads the counter of a semaphore or latch, and checks which kind of object it belongs to. number.rs explains why.

-- Returns the kind of object in a kind record, if the record exists.
local function kind_on_record(key)
  local name = string_or_empty(key)
  if #name <= ${MAX_KIND_LEN} and string.find(name, '^%l[%l ]*$') then
    return name
  end
  return nil
end

-- Returns the counter of an object of the kind `name`, or nil if there is none. If the keys hold another kind of
-- object, the second result is that kind. KEYS.leased may exist only if `leases_permits` is true.
local function read_counter(name, leases_permits)
  local text = string_or_empty(KEYS.counter)
  local kind = text ~= '' and 'string' or kind_of(KEYS.counter)
  if kind ~= 'none' and kind ~= 'string' then
    return nil, kind
  elseif kind == 'string' and text == '' then
    -- The string is empty, or reading it has failed. This raises that error.
    call('GETRANGE', KEYS.counter, '0', '0')
  end
  local permits = call('TYPE', KEYS.leased).ok
  if permits ~= 'zset' and permits ~= 'none' then
    return nil, permits
  end

  local has_foreign_permits = permits == 'zset' and not leases_permits
  local is_bare_counter = permits == 'none' and kind == 'string'
  if has_foreign_permits or is_bare_counter then
    local recorded = kind_on_record(KEYS.kind_record)
    if recorded and recorded ~= name then
      return nil, recorded
    elseif has_foreign_permits then
      return nil, 'permits'
    end
  end

  if kind == 'string' and text ~= '0' then
    if not string.find(text, '^%-?[1-9]%d*$') or math.abs(text) >= ${NUMBER_LIMIT} then
      return nil, 'string'
    end
  end
  return tonumber(text)
end

-- Writes the kind record. It expires no later than the counter.
local function record_kind(name)
  local left = call('PTTL', KEYS.counter)
  local ttl = name == 'semaphore' and ${SEMAPHORE_RECORD_TTL} or ${KIND_RECORD_TTL}
  call('SET', KEYS.kind_record, name, 'PX', left >= 0 and math.max(math.min(left, ttl), 1) or ttl)
end

-- Renews the kind record if it exists.
local function refresh_kind(name)
  if kind_on_record(KEYS.kind_record) then
    record_kind(name)
  end
end
