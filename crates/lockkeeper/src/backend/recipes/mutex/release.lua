-- mutex/release: releases this owner's hold, and removes its queue entry (Redisson's layout). If possible, the lock is
-- handed off to the first entry of the queue without being free in between. Otherwise all waiters are woken.
--
-- KEYS[1]  lock          a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record
-- KEYS[2]  channel       the signal channel
-- KEYS[3]  queue         the queue; also the prefix of the process channels
-- KEYS[4]  clock         a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[5]  peer_token    Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[6]  yield_record  says for which waiters a free object is kept (turns/record.rs)
-- KEYS[7]  fair_queue    a list of owner ids, head first
-- KEYS[8]  note          the note of a detached hold; left out for any other
--
-- ARGV[1]  owner         owner id
-- ARGV[2]  entry         the owner's queue entry, "<ttl> <tokens> <owner id>", or empty
-- ARGV[3]  has_ended     1 if the client has already ended the hold with HDEL, so that the script only serves the
--                        waiters; else 0
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal, 0 after a hand-off
--          {${NOT_THERE}, server time}         not held by this owner
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     4 commands without waiters, O(1) and O(subscribers); about 15 for a hand-off, O(log(waiters)); up to 5
--          more to remove an entry, or for a detached hold. Works when the server is out of memory.
local has_entry = ARGV.entry ~= ''
if has_entry and pcall('ZREM', KEYS.queue, ARGV.entry) == 1 then
  -- The waiter leaves before its turn. If it always does, as with short waits, the queue never serves it.
  note_outside_waiter(KEYS.yield_record, KEYS.queue)
end

local was_held, removed = end_hold(KEYS.lock, ARGV.owner)
if was_held and KEYS.note then
  call('UNLINK', KEYS.note)
end

local serves_waiters = was_held
if not was_held and ARGV.has_ended == '1' then
  serves_waiters = call('EXISTS', KEYS.lock) == 0
end
if serves_waiters then
  if pcall('EXISTS', KEYS.queue, KEYS.yield_record, KEYS.fair_queue) == 0 then
    return {${DONE}, now, publish(KEYS.channel, '${RELEASED}')}
  end
  local message = hand_off()
  return {${DONE}, now, message and signal(KEYS.channel, KEYS.fair_queue, message) or 0}
end

if is_failure(removed) then
  return removed
end
local kind = kind_of(KEYS.lock)
if kind ~= 'none' and kind ~= 'hash' then
  return {${WRONG_KIND}, now, kind}
end

if kind == 'none' and has_entry then
  -- The waiter that leaves may have been the only one that was told of the free lock, so the next one must retry.
  notify_head(yield_left(KEYS.yield_record) or 0)
end
if KEYS.note then
  replicate_absence(KEYS.note)
end
return {${NOT_THERE}, now}
