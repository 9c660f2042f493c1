-- counting_semaphore/release: undoes a cancelled acquire, and revokes its owner id so that a late request gets nothing.
--
-- KEYS[1]  counter      the counter of available permits
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  channel      the signal channel
-- KEYS[5]  granted      the number of permits granted to this owner id, or 0 once it is revoked
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         this owner had no permits
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     9 commands, each O(1), and O(subscribers). The first write is a removal, so it works when the server is out
--          of memory.
local available, other = read_available('counting semaphore')
if other then
  return {${WRONG_KIND}, now, other}
end

local given = tonumber(string_or_empty(KEYS.granted))
call('UNLINK', KEYS.granted)
call('SET', KEYS.granted, '0', 'PX', '${IDEMPOTENCY_TTL_MS}')
if not given or given == 0 then
  return {${NOT_THERE}, now}
end
return {${DONE}, now, available and announce(call('INCRBY', KEYS.counter, given)) or 0}
