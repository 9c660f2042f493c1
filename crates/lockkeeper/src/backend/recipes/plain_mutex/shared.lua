-- Functions for the mutex in the plain layout.

-- Checks whether the owner may acquire the lock. Returns a reply if the lock is busy or the key is no mutex. Otherwise
-- returns nothing, and whether the owner already holds the lock.
local function check_plain(owner)
  local holder = get_string(KEYS.lock)
  if not holder or holder == owner then
    return nil, holder == owner
  end
  if type(holder) ~= 'string' then
    return is_failure(holder) and holder or {${WRONG_KIND}, now, kind_of(KEYS.lock)}
  end

  -- A number is either the owner id of a hand-written lock, or the counter of a semaphore or latch.
  local kind = string.find(holder, '^%-?%d+$') and kind_on_record(KEYS.kind_record)
  return kind and {${WRONG_KIND}, now, kind} or {${BUSY}, now, call('PTTL', KEYS.lock)}
end
