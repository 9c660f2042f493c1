-- counting_semaphore/acquire: acquires permits of the counting semaphore, all or none.
--
-- KEYS[1]  the counter of available permits
-- KEYS[2]  the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[4]  the number of permits granted to this owner id, or 0 once it is revoked
-- KEYS[5]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  the number of permits
-- ARGV[2]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[3]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[4]  the role in priorities (turns/priority.rs): empty to ignore them, "id waited" if starving, else 0
--
-- Reply    {0, server time}        granted; a retry gets the same reply
--          {1, server time, -1}    too few permits, or the owner id is revoked
--          {1, server time, left, retry}  the same; the caller has the priority, and retries in `retry` ms
--          {2, server time}        the use-by has passed or is too far ahead
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     9 commands when granted, 7 when busy, each O(1).
local wanted = ARGV[1] + 0
if wanted < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV[2], ARGV[3]) then
  return {2, now}
end
local given = tonumber(get_string(KEYS[4]))
if given then
  return given == 0 and {1, now, -1} or {0, now}
end
local available, other = read_available('counting semaphore')
if other then
  return {3, now, other}
end
local no_grant = check_priority(KEYS[5], ARGV[4], (available or 0) < wanted and {1, now, -1})
if no_grant then
  return no_grant
end
call('DECRBY', KEYS[1], wanted)
call('SET', KEYS[4], ARGV[1], 'PX', '${IDEMPOTENCY_TTL}')
return {0, now}
