-- plain_mutex/transfer: passes a hold to another owner id, or extends a detached hold (plain layout).
--
-- KEYS[1]  lock          a string with the owner id of the holder
-- KEYS[2]  note          the note of a detached hold
-- KEYS[3]  grant_record  "<first token> <number of tokens> <time of the grant>"
-- KEYS[4]  kind_record   which kind of semaphore or latch the counter belongs to
--
-- ARGV[1]  owner         the new owner id
-- ARGV[2]  lease         in milliseconds
-- ARGV[3]  from          the old owner id
-- ARGV[4]  note          the new value of KEYS[2], or empty
-- ARGV[5]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[6]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    {${DONE}, server time}              the new owner id holds the lock
--          {${BUSY}, server time, left}        a third owner holds it, for `left` milliseconds
--          {${NOT_HELD}, server time}          the lock is free
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     up to 8 commands, each O(1). Works when the server is out of memory.
local function check(owner)
  return check_plain(owner)
end

return transfer(check, function()
  -- DEL comes first, because a server that is out of memory allows it, and then allows all further writes too.
  call('DEL', KEYS.lock, KEYS.note)
  call('SET', KEYS.lock, ARGV.owner, 'PX', ARGV.lease)
  call('PEXPIRE', KEYS.grant_record, ARGV.lease)
end, KEYS.grant_record)
