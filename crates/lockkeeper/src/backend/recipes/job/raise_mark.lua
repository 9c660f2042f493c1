-- job/raise_mark: raises the mark of a job. A higher mark stays as it is.
--
-- KEYS[1]  the mark: the scheduled time of the latest recorded run, in Unix milliseconds
--
-- ARGV[1]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[2]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[3]  the new mark
-- ARGV[4]  its TTL in milliseconds
--
-- Reply    {0, server time, 0}     the mark is at least the new one
--          {2, server time}        the use-by has passed or is too far ahead
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     up to 4 commands, O(1).
if is_late(ARGV[1], ARGV[2]) then
  return {2, now}
end
local mark, failure = read_mark()
if failure then
  return failure
end
-- An equal mark is written again. The client may send WAIT after this script, which confirms only the writes of its own
-- connection. So a retry on another connection must write too.
if mark <= ARGV[3] + 0 then
  call('SET', KEYS[1], ARGV[3], 'PX', ARGV[4])
end
return {0, now, 0}
