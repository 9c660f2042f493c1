-- counting_semaphore/acquire: acquires permits of the counting semaphore, all or none.
--
-- KEYS[1]  counter      the counter of available permits
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
-- KEYS[4]  granted      the number of permits granted to this owner id, or 0 once it is revoked
-- KEYS[5]  tickets      the ticket queue (turns/tickets.rs)
--
-- ARGV[1]  permits      the number of permits
-- ARGV[2]  use_by       the server time in microseconds after which this request has no effect
-- ARGV[3]  timeout      of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[4]  role         'ignores', 'respects' or 'joins' the ticket queue
-- ARGV[5]  ticket       "<permits> <id>", or empty if the caller has no ticket
-- ARGV[6]  number       the ticket's number, or empty if it has none yet
-- ARGV[7]  waited       how long the caller has waited, in milliseconds
--
-- Reply    {${DONE}, server time}               granted; a retry gets the same reply
--          {${BUSY}, server time, -1}           too few permits, or the owner id is revoked
--          {${BUSY}, server time, left, retry}  the same, or kept for earlier tickets. Ask again within `retry`
--                                               milliseconds, unless that is -1. If the caller's ticket is stored, {its
--                                               number, the signals up to its turn} follows
--          {${LATE}, server time}               the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}   a key holds another kind of object
--
-- Cost     7 commands when granted, 5 when busy, each O(1).
--          The ticket queue adds 1 command if it is empty, and otherwise up to 8, each O(log(waiters)).
local wanted = ARGV.permits + 0
if wanted < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end

local given = tonumber(string_or_empty(KEYS.granted))
if given == 0 then
  return {${BUSY}, now, -1}
elseif given then
  -- A retry writes too, for the same reason as in `extend_and_replicate`.
  call('SET', KEYS.granted, integer(given), 'KEEPTTL')
  return {${DONE}, now}
end

local available, other = read_available('counting semaphore')
if other then
  return {${WRONG_KIND}, now, other}
end

available = available or 0
local no_grant = take_turn(ARGV.role, available < wanted and {${BUSY}, now, -1}, available, wanted)
if no_grant then
  return no_grant
end

call('DECRBY', KEYS.counter, wanted)
call('SET', KEYS.granted, ARGV.permits, 'PX', '${IDEMPOTENCY_TTL_MS}')
return {${DONE}, now}
