--!df flags=allow-undeclared-keys
-- inspect: reads everything that is stored for a name, whatever kind of object it is. It changes nothing.
--
-- KEYS[1]   the name
-- KEYS[2]   the grant record: "<first token> <number of tokens> <time of the grant>", unless it is in the hash
-- KEYS[3]   Redisson's fencing token
-- KEYS[4]   the fair queue: a list of owner ids, head first
-- KEYS[5]   the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[6]   the write intents: a sorted set of waiting writers, scored by expiry
-- KEYS[7]   the prefix of the keys of all read holds
-- KEYS[8]   the leased permits: a sorted set of ids, scored by expiry in milliseconds
-- KEYS[9]   the kind record: which kind of semaphore or latch the counter belongs to
-- KEYS[10]  the participants of the barrier's current round, scored by lease expiry in milliseconds
-- KEYS[11]  the queue of a mutex: entries "<ttl> <tokens> <owner id>"
-- KEYS[12]  the mark of a job
--
-- ARGV[1]   maximum number of hash fields, waiters and permits to list
--
-- Reply     {0, server time, type, PTTL, grant record or '', Redisson's token or '', content, fair queue, writers, read
--           holds, kind record or '', held, expired, permits, participants, queue, mark or ''}
--           content: the start of a string; the fields and values of a hash that is small enough for a lock; else ''
--           fair queue: pairs of a waiter and its timeout or ''
--           writers: pairs of a waiting writer and the expiry of its intent
--           read holds: for each field of a read-write lock, the TTL of that holder's longest read hold; with more than
--           ${MAX_READ_HOLDS} holds, the PTTL of the lock
--           held, expired: the numbers of such permits; both -1 if KEYS[8] does not exist
--           permits: pairs of a held permit's id and its expiry
--           participants: pairs of a waiting participant and the expiry of its lease
--           queue: the entries whose process is subscribed, head first
--
-- Cost      15 commands, 3 more for a hash and for held permits, 1 more per field, per waiter and per read hold
--           (${MAX_READ_HOLDS} at most); O(log(held)) plus the length of the lists.
local function range(key, min)
  local members = pcall('ZRANGEBYSCORE', key, min, '+inf', 'WITHSCORES', 'LIMIT', 0, ARGV[1])
  return members.err and {} or members
end
local kind, ttl, after_now = call('TYPE', KEYS[1]).ok, call('PTTL', KEYS[1]), '(' .. integer(now_ms)
local has_mode = kind == 'hash' and call('HEXISTS', KEYS[1], 'mode') == 1
local content = ''
if kind == 'string' then
  content = call('GETRANGE', KEYS[1], 0, 1023)
elseif kind == 'hash' and is_small(KEYS[1], ARGV[1] + 0, has_mode and 2097152 or 4096) then
  content = call('HGETALL', KEYS[1])
end
local fair_queue = {}
-- `ipairs` finds no elements in an error.
for _, waiter in ipairs(pcall('LRANGE', KEYS[4], 0, ARGV[1] - 1)) do
  local timeout = pcall('ZSCORE', KEYS[5], waiter)
  fair_queue[#fair_queue + 1] = waiter
  fair_queue[#fair_queue + 1] = type(timeout) == 'string' and timeout or ''
end
local read_holds = {}
if has_mode and content ~= '' then
  local are_too_many = has_too_many_holds(content)
  for i = 1, #content, 2 do
    local owner, holds = content[i], content[i + 1]
    read_holds[#read_holds + 1] = owner == 'mode' and 0 or are_too_many and ttl or reader_ttl(KEYS[7], owner, holds)
  end
end
local held, expired, permits = -1, -1, {}
if call('TYPE', KEYS[8]).ok == 'zset' then
  expired = call('ZCOUNT', KEYS[8], 0, now_ms)
  held = call('ZCARD', KEYS[8]) - expired
  permits = call('ZRANGEBYSCORE', KEYS[8], after_now, '+inf', 'WITHSCORES', 'LIMIT', 0, ARGV[1])
end
local queue = {}
-- A mutex with a fair queue is a fair mutex, and has no other queue.
local entries = #fair_queue == 0 and pcall('ZRANGEBYSCORE', KEYS[11], '-inf', '+inf', 'LIMIT', 0, ARGV[1]) or {}
for _, entry in ipairs(entries) do
  -- A disconnected process keeps its entry until a release skips it. A user without PUBSUB gets all entries.
  local process = string.match(entry, '^%d+ %d+ ([^:]*)')
  local subscribers = pcall('PUBSUB', 'NUMSUB', KEYS[11] .. ':' .. (process or ''))
  if subscribers.err or subscribers[2] > 0 then
    queue[#queue + 1] = entry
  end
end
return {
  0, now, kind, ttl, string_or_empty(KEYS[2]), string_or_empty(KEYS[3]), content, fair_queue,
  range(KEYS[6], after_now), read_holds, string_or_empty(KEYS[9]),
  held, expired, permits, range(KEYS[10], '-inf'), queue, string_or_empty(KEYS[12]),
}
