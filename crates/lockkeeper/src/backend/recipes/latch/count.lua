-- latch/count: returns the count of a latch.
--
-- KEYS[1]  counter      the latch: a counter that exists only while it is positive
-- KEYS[2]  leased       the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  kind_record  which kind of semaphore or latch the counter belongs to
--
-- Reply    {${DONE}, server time, count}       0 if the latch is open or was never set
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     5 commands, O(1).
local count, other = read_count()
return other and {${WRONG_KIND}, now, other} or {${DONE}, now, count}
