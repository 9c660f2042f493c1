-- mutex/transfer: passes a hold to another owner id, or extends a detached hold (Redisson's layout).
--
-- KEYS[1]  lock     a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record
-- KEYS[2]  note     the note of a detached hold
-- KEYS[3]  channel  the signal channel
--
-- ARGV[1]  owner    the new owner id
-- ARGV[2]  lease    in milliseconds
-- ARGV[3]  from     the old owner id
-- ARGV[4]  note     the new value of KEYS[2], or empty
-- ARGV[5]  use_by   the server time in microseconds after which this request has no effect
-- ARGV[6]  timeout  of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    {${DONE}, server time}              the new owner id holds the lock
--          {${BUSY}, server time, left}        a third owner holds it, for `left` milliseconds
--          {${NOT_HELD}, server time}          the lock is free
--          {${LATE}, server time}              the use-by has passed or is too far ahead
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     up to 15 commands, each O(1). Works when the server is out of memory.
local function check(owner)
  return check_mutex(owner)
end

return transfer(check, function()
  local record = call('HGET', KEYS.lock, ARGV.from .. '${GRANT_SUFFIX}') or ''
  local old_lease = call('PTTL', KEYS.lock)
  -- In the other order, a script that is stopped halfway would leave both owner ids as holders.
  end_hold(KEYS.lock, ARGV.from)
  write_hold(KEYS.lock, ARGV.owner, record, ARGV.lease)
  call('UNLINK', KEYS.note)
  if old_lease > ARGV.lease + 0 then
    publish(KEYS.channel, '${RELEASED}')
  end
end)
