-- job/read_mark: returns the mark of a job.
--
-- KEYS[1]  name  the job's name; it only routes the request
-- KEYS[2]  mark  the scheduled time of the latest recorded run, in Unix milliseconds
--
-- Reply    {${DONE}, server time, mark}        ${NO_MARK} if there is none
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     2 or 3 commands, O(1).
local mark, failure = read_mark()
return failure or {${DONE}, now, mark}
