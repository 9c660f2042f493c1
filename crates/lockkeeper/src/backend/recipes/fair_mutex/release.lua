--!df flags=allow-undeclared-keys
-- fair_mutex/release: releases this owner's hold, or removes the owner from the queue. If possible, the lock is handed
-- off to the head of the queue without being free in between. Otherwise the head is woken. queue/ explains the terms.
--
-- KEYS[1]  lock          a hash of `<owner id>` = 1 and `<owner id>:token` = the grant record
-- KEYS[2]  clock         a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  peer_token    Redisson's token, which exists if a fenced mutex uses the name
-- KEYS[4]  fair_queue    a list of owner ids, head first
-- KEYS[5]  timeouts      the timeouts of the fair waiters, in milliseconds of server time
-- KEYS[6]  channel       the signal channel; also the prefix of each waiter's channel
-- KEYS[7]  queue         the queue of the ordinary mutex; also the prefix of the wake-up records
-- KEYS[8]  yield_record  the yield record of the ordinary mutex, which exists while its waiters poll
--
-- ARGV[1]  owner         owner id
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal, 0 after a hand-off
--          {${NOT_THERE}, server time}         not held by this owner, which no longer waits
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     5 commands without waiters, about 18 for a hand-off, each O(log(waiters)). A waiter that gives up is
--          searched for from the head. Redisson waiters and dead heads cost as in fair_mutex/acquire.
local owner = ARGV.owner
local was_held, removed = end_hold(KEYS.lock, owner)
local process = process_of(owner)
if process then
  pcall('UNLINK', key_woken(process))
end

-- If LRANGE fails, `unpack` finds no elements in its error, and there is no head.
local head, second = unpack(pcall('LRANGE', KEYS.fair_queue, '0', '1'))
if was_held and not head then
  return {${DONE}, now, publish(KEYS.channel, '${RELEASED}')}
end

-- Grants the lock to the head and notifies it. Returns nothing if the head must acquire the lock by itself.
local function hand_off()
  local head_process = process_of(head)
  local ttl = handoff_ttl(head)

  -- A hand-off would starve the callers that use this name as an ordinary or fenced mutex, because they need a free
  -- lock. So there is none if their keys exist. The lock itself still exists only if another client has added a field.
  if not ttl or pcall('EXISTS', KEYS.lock, KEYS.peer_token, KEYS.queue, KEYS.yield_record) ~= 0 then
    return
  end

  -- The head must be subscribed, and no waiter of an ordinary mutex may listen on the lock's own channel.
  local key_channel = KEYS.channel .. ':' .. head
  local subscribers = pcall('PUBSUB', 'NUMSUB', KEYS.channel, key_channel)
  if subscribers[${SUBSCRIBER_COUNT}] ~= 0 or subscribers[${SECOND_SUBSCRIBER_COUNT}] == 0 then
    return
  end

  local failure, block = next_block(KEYS.lock, KEYS.clock, nil, 1)
  if failure then
    return
  end

  -- Another process gets no hand-off while it has a wake-up record.
  if head_process ~= process and not pcall('SET', key_woken(head_process), '', 'NX', 'PX', '${WOKEN_TTL}') then
    return
  end

  if pcall('ZREM', KEYS.timeouts, head) ~= 1 then
    return
  end
  call('LPOP', KEYS.fair_queue)
  grant_remotely(block, head, ttl, key_channel)
  extend_front(second, true, ttl)
  return true
end

if was_held and hand_off() then
  return {${DONE}, now, 0}
end

local wrong_kind = check_queue()
if not was_held then
  if is_failure(removed) then
    return removed
  end

  local kind = kind_of(KEYS.lock)
  if kind ~= 'none' and kind ~= 'hash' then
    return {${WRONG_KIND}, now, kind}
  end
  if wrong_kind then
    return wrong_kind
  end

  if call('ZREM', KEYS.timeouts, owner) == 1 or head == owner then
    call('LREM', KEYS.fair_queue, '1', owner)
  end
end

if not wrong_kind then
  extend_front(prune_queue(not was_held and head == owner))
end

local receivers = 0
if was_held or call('EXISTS', KEYS.lock) == 0 then
  receivers = signal(KEYS.channel, KEYS.fair_queue, '${RELEASED}')
end
return was_held and {${DONE}, now, receivers} or {${NOT_THERE}, now}
