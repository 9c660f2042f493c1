-- The ticket queue, in which waiters take turns if a release cannot hand the object off to them.
--
-- tickets.rs explains the rules. A key of another type counts as an empty queue that takes no tickets.

-- Returns the number and the ticket at an index of a queue, or nil if the queue is empty.
local function number_at(key, index)
  local found = pcall('ZRANGE', key, index, index, 'WITHSCORES')
  if not found[${FIRST_MEMBER}] then
    return nil
  end

  local score = tonumber(found[${FIRST_SCORE}])
  return math.floor(math.max(0, math.min(score, ${MAX_TICKET_NUMBER}))), found[${FIRST_MEMBER}]
end

-- Returns the lowest number from `arrival` on that puts a ticket behind all others.
local function last_number_from(arrival)
  return math.max(arrival, (number_at(KEYS.tickets, '-1') or 0) + 1)
end

-- Returns the number that the caller's ticket has, or would get now.
local function own_number()
  return tonumber(ARGV.number) or last_number_from(now - ARGV.waited * 1000)
end

-- Returns whether the caller's ticket was stored. On a server that is out of memory, the caller does without the queue.
local function store_ticket(key, number)
  return type(pcall('ZADD', key, integer(number), ARGV.ticket)) == 'number'
end

-- Removes the caller's ticket. If it was the head, its turn ends, and the queue lives on for the next one.
local function remove_ticket(key)
  if pcall('ZRANK', key, ARGV.ticket) == 0 then
    extend(key, ${TICKETS_TTL_MS})
  end
  pcall('ZREM', key, ARGV.ticket)
end

-- Makes a queue expire within `most` milliseconds, and returns its TTL. A later call does not restart that time.
local function cut_ttl(key, most)
  local left = call('PTTL', key)
  if left >= 0 and left <= most then
    return left
  end

  call('PEXPIRE', key, most)
  return most
end

-- Returns how many permits the waiter with this ticket wants.
local function permits_of(ticket)
  local permits = tonumber(string.match(ticket, '^(%d+) '))
  if not permits or permits < 1 or permits >= 2 ^ 32 then
    return 1
  end
  return permits
end

-- Applies the queue to an acquire by a caller that is not the holder. Returns the busy reply, or nothing if the caller
-- may acquire. `no_grant` is that result without the queue. `available` and `wanted` count permits.
local function take_turn(role, no_grant, available, wanted)
  if role == 'ignores' then
    return no_grant
  end
  local first, head = number_at(KEYS.tickets, '0')
  local needs_no_ticket = not no_grant or role == 'respects'
  if not first and needs_no_ticket then
    return no_grant
  end

  -- ZADD comes before any other write, after which a server that is out of memory would accept a grant.
  local number, ahead
  if role == 'respects' then
    ahead = call('ZCARD', KEYS.tickets)
  else
    number = own_number()
    if not store_ticket(KEYS.tickets, number) then
      return no_grant
    end
    ahead = call('ZRANK', KEYS.tickets, ARGV.ticket)
  end

  -- Each waiter ahead counts as one permit, and only the head reserves all of its own.
  local reserved = 0
  if ahead ~= 0 then
    reserved = permits_of(head) + ahead - 1
  end

  local binds = first and math.abs(now - first) >= ${BINDS_AFTER_US}
  local may_pass = not binds or available >= reserved + wanted
  if not no_grant and may_pass then
    if number then
      remove_ticket(KEYS.tickets)
    end
    return nil
  end

  -- If permits are left, the head may be dead, and no signal would announce the expiry of the queue.
  local retry = -1
  if ahead == 0 then
    call('PEXPIRE', KEYS.tickets, ${TICKETS_TTL_MS})
    retry = ${HEAD_POLL_MS}
  elseif available >= permits_of(head) then
    retry = cut_ttl(KEYS.tickets, ${TURN_MS}) + 1
  elseif available > 0 then
    retry = cut_ttl(KEYS.tickets, ${TICKETS_TTL_MS}) + 1
  end

  local left = no_grant and no_grant[${TIME_LEFT}] or -1
  local signals = math.max(1, ahead + 1 - math.max(available, 0))
  return {${BUSY}, now, left, retry, number and {number, signals}}
end

-- Like `take_turn`, for an exclusive lock. The arguments and results are those that `grant` expects from `check`.
local function take_turn_at_lock(no_grant, is_holder)
  if is_holder then
    return nil, true
  end
  if no_grant and no_grant[${STATUS}] ~= ${BUSY} then
    return no_grant
  end
  return take_turn(ARGV.role, no_grant, no_grant and 0 or 1, 1)
end
