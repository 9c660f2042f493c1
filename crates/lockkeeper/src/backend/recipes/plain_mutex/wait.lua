-- plain_mutex/wait: acquires the mutex, or enqueues the owner (plain layout). A release hands the lock off to the head
-- of the queue.
--
-- KEYS[1]  the lock: a string, the owner id
-- KEYS[2]  our token record: "token", or "last first size"
-- KEYS[3]  Redisson's token, an integer without expiry: a floor for ours, raised if it exists, never created
-- KEYS[4]  the queue: a sorted set of entries, scored by arrival in microseconds of server time
-- KEYS[5]  the yield record for waiters outside the queue: "since until", in microseconds of server time
-- KEYS[6]  the kind record: which kind of semaphore or latch the counter belongs to
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  TTL of the token record in milliseconds
-- ARGV[4]  number of tokens to reserve
-- ARGV[5]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[6]  response limit in microseconds: a use-by more than twice this far ahead is refused
-- ARGV[7]  the queue entry: "ttl tokens pause owner"
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, left}                 enqueued; held by another owner, or reserved for outside waiters, for
--                                                 `left` milliseconds
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     9 commands when granted (11 if KEYS[3] exists), 5 when busy, each O(log(waiters)).
return grant_or_enqueue(function(owner)
  return check_plain(owner, KEYS[6])
end)
