-- The parts of an acquire and of the remote hand-off that depend on the layout, for the plain one.

local yield_ratio = ${PLAIN_YIELD_RATIO}

local function write_hold(owner, ttl)
  call('SET', KEYS[1], owner, 'PX', ttl)
end

-- Other libraries poll with SET NX, which leaves no trace.
local function has_outside_waiters()
  return true
end

-- Returns the reply that refuses an acquire of KEYS[1]; or nothing, and whether the owner is the holder.
local function check_plain(owner, key_kind_record)
  local holder = get_string(KEYS[1])
  if not holder or holder == owner then
    return nil, holder == owner
  end
  if type(holder) ~= 'string' then
    return is_failure(holder) and holder or {3, now, kind_of(KEYS[1])}
  end
  local kind = string.find(holder, '^%-?%d+$') and kind_on_record(key_kind_record)
  return kind and {3, now, kind} or {1, now, call('PTTL', KEYS[1])}
end
