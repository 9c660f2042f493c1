-- rwlock/renew_read: renews a batch of read holds (Redisson's layout). Each hold's own key is renewed, and the hash is
-- extended to match. It never acquires a lost hold again.
--
-- KEYS[1..n]              the locks
-- KEYS[n+1..2n]           the keys of the read holds
--
-- ARGV[1]        use_by   the server time in microseconds after which this request has no effect
-- ARGV[2]        timeout  of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[3]        lease    in milliseconds: the new TTL, unless more time is left
-- ARGV[4]        longest  the longest lease ever requested for these holds: a longer TTL is cut to it
-- ARGV[5..n+4]            the owner ids
--
-- Reply          {${DONE}, server time, i, j, ..}  renewed, except for the lost holds i, j, ..
--                {${LATE}, server time}            the use-by has passed or is too far ahead
--
-- Cost           7 commands per hold, each O(1). Only PEXPIRE writes, so it works when the server is out of memory.
local first_owner = 5
return renew_each(first_owner, function(i, owner, lease, longest)
  local key = KEYS[i]
  local key_hold = KEYS[#KEYS / 2 + i]
  local length = pcall('HSTRLEN', key, 'mode')
  local is_held = length == 4 and call('HGET', key, 'mode') == 'read' and call('HEXISTS', key, owner) == 1

  -- A key without expiry (-1) is held, and gets an expiry.
  local left = is_held and call('PTTL', key_hold) or -2
  if left == -2 then
    return false, length
  end

  local ttl = math.min(math.max(left, lease), longest)
  if ttl ~= left then
    call('PEXPIRE', key_hold, ttl)
  end
  extend(key, ttl)
  return true
end)
