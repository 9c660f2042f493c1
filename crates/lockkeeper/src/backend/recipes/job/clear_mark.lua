-- job/clear_mark: deletes the mark of a job, so that its next call runs it.
--
-- KEYS[1]  name  the job's name; it only routes the request
-- KEYS[2]  mark  the scheduled time of the latest recorded run, in Unix milliseconds
--
-- Reply    {${DONE}, server time}              deleted
--          {${NOT_THERE}, server time}         there was no mark
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     3 or 4 commands, O(1).
local _, failure = read_mark()
if failure then
  return failure
end

local existed = call('UNLINK', KEYS.mark) == 1
return {existed and ${DONE} or ${NOT_THERE}, now}
