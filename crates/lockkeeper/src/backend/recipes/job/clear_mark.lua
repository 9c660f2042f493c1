-- job/clear_mark: deletes the mark of a job, so that its next call runs it.
--
-- KEYS[1]  the mark: the scheduled time of the latest recorded run, in Unix milliseconds
--
-- Reply    {0, server time}        deleted
--          {1, server time}        there was no mark
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     3 or 4 commands, O(1).
local _, failure = read_mark()
return failure or {1 - call('UNLINK', KEYS[1]), now}
