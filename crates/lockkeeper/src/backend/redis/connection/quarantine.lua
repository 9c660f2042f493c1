-- quarantine: returns when grants may resume, and starts a quarantine if the record is from another server run.
--
-- KEYS[1]  the record: "run until", the run id of the server that may grant, and the server time in microseconds from
--          which it may
--
-- ARGV[1]  the run id of this server
-- ARGV[2]  length of a quarantine in milliseconds
-- ARGV[3]  TTL of the record in milliseconds
--
-- Reply    {0, server time, until}  grants are allowed from this time on
--          {3, server time, kind}   a key holds another kind of object
--
-- Cost     4 commands, O(1).
local kind = call('TYPE', KEYS[1]).ok
if kind ~= 'none' and kind ~= 'string' then
  return {3, now, kind}
end
local record = get_string(KEYS[1])
local run, since = string.match(record or '', '^(%w+) (%d+)$')
-- A clock that was set back must not lengthen the quarantine.
local latest = now + ARGV[2] * 1000
if run == ARGV[1] and since + 0 <= latest then
  call('PEXPIRE', KEYS[1], ARGV[3])
  return {0, now, since + 0}
end
call('SET', KEYS[1], ARGV[1] .. ' ' .. integer(latest), 'PX', ARGV[3])
return {0, now, latest}
