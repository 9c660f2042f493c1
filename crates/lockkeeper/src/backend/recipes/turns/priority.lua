-- The priority: a free object is kept for a moment for a process that has long been losing the race for it.
--
-- priority.rs explains the rules. `key` is always the yield record, in which the priority is stored.

-- Records or renews the priority of the process `id`, which has waited for `waited` milliseconds. Returns whether the
-- process has the priority. It does not get it if another has waited longer, or if a turn has already started.
local function claim_priority(key, id, waited)
  local record, since = read_yield(key), math.max(now - waited * 1000, 0)
  local other = record.priority
  if other and (other.turn_ends > 0 or other.id ~= id and since >= other.since) then
    return false
  end
  record.priority = {id = id, since = since, expires = now + ${PRIORITY_TTL} * 1000, turn_ends = 0}
  return extend_yield(key, record, ${PRIORITY_TTL})
end

-- Returns the milliseconds for which the free object is kept for another process, and starts that turn if necessary. If
-- the caller, `id`, has the priority itself, the priority ends.
local function turn_left(key, id)
  local record = read_yield(key)
  local priority = record.priority
  if not priority then
    return nil
  end
  if priority.id == id then
    record.priority = nil
    extend_yield(key, record, 1)
    return nil
  end
  if priority.turn_ends == 0 then
    priority.expires, priority.turn_ends = now + ${PRIORITY_TTL} * 1000, now + ${TURN_US}
    -- A turn that is not recorded would never end.
    if not extend_yield(key, record, ${PRIORITY_TTL}) then
      return nil
    end
  end
  return priority.turn_ends > now and math.ceil((priority.turn_ends - now) / 1000)
end

-- Applies the priority to an acquire. `no_grant` and `is_holder` are the results of the earlier checks, as `grant`
-- expects them from `check`, and the function returns them updated. `terms` is empty if the caller ignores priorities,
-- "id waited" if its process is starving, and 0 for any other waiter.
local function check_priority(key, terms, no_grant, is_holder)
  if terms == '' or is_holder then
    return no_grant, is_holder
  end
  local id, waited = string.match(terms, '^(%d+) (%d+)$')
  if not no_grant then
    local left = turn_left(key, tonumber(id))
    return left and {${BUSY}, now, left}
  end
  if id and no_grant[1] == ${BUSY} and claim_priority(key, id + 0, waited + 0) then
    no_grant[4] = ${PRIORITY_POLL_INTERVAL}
  end
  return no_grant
end
