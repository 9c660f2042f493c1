-- shared/data: tells somebody's data from a mutex. It stands between the header and the body of a script.

-- Whether a hash that never ends is no mutex: that has one field, its owner, with a count. It would be waited for without end.
local function is_data(key)
  return not is_small(key, 1, 4096) or not string.find(redis.call('HVALS', key)[1], '^[1-9]%d*$')
end
