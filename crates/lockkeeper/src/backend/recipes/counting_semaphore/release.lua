-- counting_semaphore/release: undoes a cancelled acquire, and revokes its owner id so that a late request gets nothing.
--
-- KEYS[1]  the counter of available permits
-- KEYS[2]  the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the signal channel
-- KEYS[5]  the number of permits granted to this owner id, or 0 once it is revoked
--
-- Reply    {0, server time, receivers}  released; `receivers` subscribers got the signal
--          {1, server time}             this owner had no permits
--          {3, server time, kind}       a key holds another kind of object
--
-- Cost     9 commands, each O(1), and O(subscribers). The first write is a removal, so it works when the server is out
--          of memory.
local available, other = read_available('counting semaphore')
if other then
  return {3, now, other}
end
local given = tonumber(get_string(KEYS[5]))
call('UNLINK', KEYS[5])
call('SET', KEYS[5], '0', 'PX', '${IDEMPOTENCY_TTL}')
if not given or given == 0 then
  return {1, now}
end
return {0, now, available and announce(call('INCRBY', KEYS[1], given)) or 0}
