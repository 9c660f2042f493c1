-- quarantine: tells from when on grants may be given, and begins a quarantine if the record is not of this server.
--
-- KEYS[1]  the record: "run until", the run id of the server that may grant, and from which server time in microseconds on
--
-- ARGV[1]  the run id of this server
-- ARGV[2]  how long a quarantine is, in milliseconds
-- ARGV[3]  life of the record in milliseconds
--
-- Reply    {0, server time, until}    grants may be given from then on
--          {3, server time, kind}     the key is something else
--
-- Cost     4 commands, O(1).
local kind = call('TYPE', KEYS[1]).ok
if kind ~= 'none' and kind ~= 'string' then
  return {3, now, kind}
end
local record = text_at(KEYS[1])
local run, since = string.match(record or '', '^(%w+) (%d+)$')
-- A clock that was set back must not make it longer.
local latest = now + ARGV[2] * 1000
if run == ARGV[1] and since + 0 <= latest then
  call('PEXPIRE', KEYS[1], ARGV[3])
  return {0, now, since + 0}
end
call('SET', KEYS[1], ARGV[1] .. ' ' .. string.format('%.0f', latest), 'PX', ARGV[3])
return {0, now, latest}
