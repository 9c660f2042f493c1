-- Reads the counter of a semaphore or latch, and checks which kind of object it belongs to. number.rs explains why.

-- Returns the kind of object in a kind record, if the record exists.
local function kind_on_record(key)
  local name = string_or_empty(key)
  return #name <= ${MAX_KIND_LEN} and string.find(name, '^%l[%l ]*$') and name or nil
end

-- Returns the counter of an object of the kind `name`, or nil if there is none. If the keys hold another kind of
-- object, the second result is that kind. KEYS.leased may exist only if `leases_permits` is true.
local function read_counter(name, leases_permits)
  local kind = kind_of(KEYS.counter)
  if kind ~= 'none' and kind ~= 'string' then
    return nil, kind
  end
  local permits = call('TYPE', KEYS.leased).ok
  if permits ~= 'zset' and permits ~= 'none' then
    return nil, permits
  end
  if permits == 'zset' and not leases_permits or permits == 'none' and kind == 'string' then
    local recorded = kind_on_record(KEYS.kind_record)
    local other = recorded ~= name and recorded or permits == 'zset' and 'permits'
    if other then
      return nil, other
    end
  end
  local text = kind == 'string' and get_string(KEYS.counter)
  if text and text ~= '0' and (not string.find(text, '^%-?[1-9]%d*$') or math.abs(text) >= ${NUMBER_LIMIT}) then
    return nil, 'string'
  end
  return tonumber(text)
end

-- Writes the kind record. It expires no later than the counter.
local function record_kind(name)
  local left, ttl = call('PTTL', KEYS.counter), ${KIND_RECORD_TTL}
  call('SET', KEYS.kind_record, name, 'PX', left >= 0 and math.max(math.min(left, ttl), 1) or ttl)
end

-- Renews the kind record if it exists.
local function refresh_kind(name)
  if kind_on_record(KEYS.kind_record) then
    record_kind(name)
  end
end
