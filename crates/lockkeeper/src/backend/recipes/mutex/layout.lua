-- The parts of the remote hand-off that depend on the layout, for Redisson's.

local yield_ratio = ${YIELD_RATIO}

local function write_hold(owner, ttl)
  call('HSET', KEYS[1], owner, '1')
  call('PEXPIRE', KEYS[1], ttl)
end

local function has_outside_waiters(has_outside_subscribers)
  return has_outside_subscribers or pcall('EXISTS', KEYS[7]) == 1
end
