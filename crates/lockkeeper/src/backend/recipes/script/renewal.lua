-- The common part of all renewal scripts. Each of them renews a batch of holds.
--
-- The owner ids are the last arguments, and `first_owner` is the index of the first one in ARGV.

-- Returns a reply if the request is invalid or late, or else false and both leases.
local function check_renewal()
  local lease = ARGV.lease + 0
  local longest = ARGV.longest + 0
  if lease < 1 or longest < lease then
    return redis.error_reply('ERR bad arguments')
  end
  return is_late(ARGV.use_by, ARGV.timeout) and {${LATE}, now}, lease, longest
end

-- Calls `renew` for each hold of a batch, and returns the script's reply, which lists the lost holds.
--   renew(i, owner, lease, longest)  returns true if the hold was renewed; otherwise false and the value that it
--                                    read, which may be the server's error
local function renew_each(first_owner, renew)
  local early_reply, lease, longest = check_renewal()
  if early_reply then
    return early_reply
  end

  local reply = {${DONE}, now}
  for i = 1, #ARGV - first_owner + 1 do
    local is_held, found = renew(i, ARGV[first_owner + i - 1], lease, longest)
    if not is_held then
      if is_failure(found) then
        return found
      end
      reply[#reply + 1] = i
    end
  end
  return reply
end

-- Renews locks whose lease is the TTL of their key, and their grant records. It does not use `renew_each`, which would
-- cost one more function call per lock.
--   holds(key, owner)  returns whether the owner holds the lock, and the value that it read
local function renew_locks(first_owner, holds)
  local early_reply, lease, longest = check_renewal()
  if early_reply then
    return early_reply
  end

  local reply = {${DONE}, now}
  local count = #ARGV - first_owner + 1
  local records = #KEYS - count

  -- PEXPIREAT costs the server less than PEXPIRE, and one string serves the whole batch.
  local expiry = integer(now_ms + lease)

  -- Locals are faster than globals.
  local keys = KEYS
  local arguments = ARGV
  local before_owners = first_owner - 1

  for i = 1, count do
    local key = keys[i]
    local is_held, found = holds(key, arguments[before_owners + i])
    if is_held then
      -- If no longer lease was ever requested, there is no longer TTL to keep, so the TTL need not be read.
      local left = lease == longest and 0 or call('PTTL', key)
      if left < lease then
        call('PEXPIREAT', key, expiry)
      elseif left > longest then
        call('PEXPIRE', key, ARGV.longest)
      end
      if i <= records then
        extend(KEYS[count + i], ARGV.lease)
      end
    elseif is_failure(found) then
      return found
    else
      reply[#reply + 1] = i
    end
  end
  return reply
end
