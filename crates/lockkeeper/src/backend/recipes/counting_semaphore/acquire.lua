-- counting_semaphore/acquire: acquires permits of the counting semaphore, all or none.
--
-- KEYS[1]  counter       the counter of available permits
-- KEYS[2]  leased        the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record   which kind of semaphore or latch the counter belongs to
-- KEYS[4]  granted       the number of permits granted to this owner id, or 0 once it is revoked
-- KEYS[5]  yield_record  says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  permits       the number of permits
-- ARGV[2]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[3]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[4]  priority      empty to ignore priorities, "id waited" if starving, else 0 (turns/priority.rs)
--
-- Reply    {${DONE}, server time}               granted; a retry gets the same reply
--          {${BUSY}, server time, -1}           too few permits, or the owner id is revoked
--          {${BUSY}, server time, left, retry}  the same; the caller has the priority: retry in `retry` ms
--          {${LATE}, server time}               the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}   a key holds another kind of object
--
-- Cost     9 commands when granted, 7 when busy, each O(1).
local wanted = ARGV.permits + 0
if wanted < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end
local given = tonumber(get_string(KEYS.granted))
if given then
  return given == 0 and {${BUSY}, now, -1} or {${DONE}, now}
end
local available, other = read_available('counting semaphore')
if other then
  return {${WRONG_KIND}, now, other}
end
local no_grant = check_priority(KEYS.yield_record, ARGV.priority, (available or 0) < wanted and {${BUSY}, now, -1})
if no_grant then
  return no_grant
end
call('DECRBY', KEYS.counter, wanted)
call('SET', KEYS.granted, ARGV.permits, 'PX', '${IDEMPOTENCY_TTL}')
return {${DONE}, now}
