-- latch/count: returns the count of a latch.
--
-- KEYS[1]  the latch: a counter that exists only while it is positive
-- KEYS[2]  the leased permits, which exist only if the name belongs to a semaphore that leases them
-- KEYS[3]  the kind record: which kind of semaphore or latch the counter belongs to
--
-- Reply    {0, server time, count}  0 if the latch is open or was never set
--          {3, server time, kind}   a key holds another kind of object
--
-- Cost     5 commands, O(1).
local count, other = read_count()
return other and {3, now, other} or {0, now, count}
