-- multi_mutex/release: releases each of several mutexes that this owner holds, and wakes their waiters.
--
-- KEYS[1..n]      the locks
-- KEYS[n+1..2n]   the signal channels
-- KEYS[2n+1..3n]  the fair queues
--
-- ARGV[1]         owner id
--
-- Reply           {0, server time, receivers}  all were held, and are released
--                 {1, server time}             some were not held by this owner; the others are released
--
-- Cost            3 commands per lock, O(1) and O(subscribers). Works when the server is out of memory.
local count = #KEYS / 3
local missing, failure, receivers = false, nil, 0
for i = 1, count do
  local was_held, removed = end_hold(KEYS[i], ARGV[1])
  if was_held then
    receivers = receivers + signal(KEYS[count + i], KEYS[2 * count + i], '0')
  elseif is_failure(removed) then
    failure = removed
  else
    missing = true
  end
end
return failure or missing and {1, now} or {0, now, receivers}
