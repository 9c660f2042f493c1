-- rwlock/acquire_read: acquires a read hold, or returns the time that the writer has left (Redisson's layout). A
-- waiting writer blocks the readers that come after it.
--
-- KEYS[1]  lock       a hash of `mode` and each holder's hold count
-- KEYS[2]  read_hold  the key of the read hold, whose TTL is its lease
-- KEYS[3]  tickets    the tickets of the waiting writers (turns/tickets.rs)
-- KEYS[4]  readers    the tickets of the waiting readers (order.rs)
--
-- ARGV[1]  owner      owner id
-- ARGV[2]  lease      in milliseconds
-- ARGV[3]  use_by     the server time in microseconds after which this request has no effect
-- ARGV[4]  timeout    of the request, in microseconds: a use-by more than twice this far ahead is invalid
-- ARGV[5]  ticket     "<permits> <id>", or empty if the caller has no ticket
-- ARGV[6]  number     the ticket's number, or empty if it has none yet
-- ARGV[7]  is_shared  1 if the ticket stays after a grant, because further readers will enter with it; otherwise 0
--
-- Reply    {${DONE}, server time}               granted; a retry gets the same reply
--          {${BUSY}, server time, left, retry}  a writer holds or waits, and `left` is the TTL of the lock or -1. Ask
--                                               again within `retry` milliseconds, unless that is -1. If the caller's
--                                               ticket is stored, {its number, the signals up to its turn} follows
--          {${LATE}, server time}               the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}   a key holds another kind of object
--
-- Cost     10 commands when granted, 5 to 6 when busy, each O(1).
--          The ticket queue adds 1 command if it is empty, and otherwise up to 8, each O(log(waiters)).
local lease = ARGV.lease + 0
if lease < 1 then
  return redis.error_reply('ERR bad arguments')
end
if is_late(ARGV.use_by, ARGV.timeout) then
  return {${LATE}, now}
end

local mode, kind = mode_of(KEYS.lock)
if kind then
  return {${WRONG_KIND}, now, kind}
end

local is_holder = mode == 'read' and call('HEXISTS', KEYS.lock, ARGV.owner) == 1
local no_grant = not is_holder and reader_turn(mode)
if no_grant then
  return no_grant
end

if not mode then
  call('HSET', KEYS.lock, 'mode', 'read', ARGV.owner, '1')
elseif not is_holder then
  call('HSET', KEYS.lock, ARGV.owner, '1')
end
extend_and_replicate(KEYS.lock, lease)
if call('PTTL', KEYS.read_hold) < lease then
  call('SET', KEYS.read_hold, '1', 'PX', ARGV.lease)
end

reader_entered()
return {${DONE}, now}
