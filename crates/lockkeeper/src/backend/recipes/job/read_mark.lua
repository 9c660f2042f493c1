-- job/read_mark: returns the mark of a job.
--
-- KEYS[1]  the mark: the scheduled time of the latest recorded run, in Unix milliseconds
--
-- Reply    {0, server time, mark}  ${NO_MARK} if there is none
--          {3, server time, kind}  a key holds another kind of object
--
-- Cost     2 or 3 commands, O(1).
local mark, failure = read_mark()
return failure or {0, now, mark}
