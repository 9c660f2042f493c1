-- The order between the readers and the writers of a read-write lock. order.rs explains the rules.

-- Stores the ticket of a reader, and returns its number and the signals up to its turn. `writer` is the number of the
-- first waiting writer.
local function enqueue_reader(mode, writer)
  local number = tonumber(ARGV.number)

  -- A group that may already enter takes no newcomers, or it would never end.
  local last_group = number_at(KEYS.readers, '-1')
  if not number and last_group then
    if mode == 'write' or writer < last_group then
      number = last_group
    end
  end

  -- A higher number than a newcomer's means that the clock has stepped back. All later writers would overtake it.
  number = math.min(number or math.huge, last_number_from(now))

  if not store_ticket(KEYS.readers, number) then
    return nil
  end
  if not last_group then
    extend(KEYS.readers, ${READERS_TTL_MS})
  end

  local writers_ahead = writer and call('ZCOUNT', KEYS.tickets, '-inf', '(' .. integer(number)) or 0
  return {number, math.max(1, writers_ahead + (mode and 1 or 0))}
end

-- Returns the busy reply for a reader that does not hold the lock yet, or nothing if it may enter.
local function reader_turn(mode)
  local writer = number_at(KEYS.tickets, '0')

  local retry = -1
  if mode ~= 'write' then
    if not writer or writer >= (tonumber(ARGV.number) or math.huge) then
      return nil
    end

    -- That writer may be dead, and no signal would announce the expiry of its ticket.
    retry = cut_ttl(KEYS.tickets, ${TICKETS_TTL_MS}) + 1
  end

  local left = mode and call('PTTL', KEYS.lock) or -1
  if ARGV.ticket == '' then
    return {${BUSY}, now, left, retry}
  end
  return {${BUSY}, now, left, retry, enqueue_reader(mode, writer)}
end

-- Removes the ticket of a reader that has entered, unless others will enter with it.
local function reader_entered()
  if ARGV.ticket ~= '' and ARGV.is_shared == '0' then
    pcall('ZREM', KEYS.readers, ARGV.ticket)
  end
end

-- Whether a group of readers is ahead of all writers, including the caller.
local function are_readers_next(role)
  local readers = role ~= 'ignores' and number_at(KEYS.readers, '0')
  if not readers or readers >= (number_at(KEYS.tickets, '0') or math.huge) then
    return false
  end
  return role == 'respects' or readers < own_number()
end

-- Returns the busy reply for a writer, or nothing if it may enter. `held` is the lock's mode if it has a live holder.
local function writer_turn(held)
  local role = ARGV.role
  if role == 'joins behind readers' then
    role = held == 'read' and 'joins' or 'ignores'
  end

  local no_grant
  if held then
    no_grant = {${BUSY}, now, call('PTTL', KEYS.lock), -1}
  elseif are_readers_next(role) then
    no_grant = {${BUSY}, now, cut_ttl(KEYS.readers, ${TURN_MS}), -1}
  end
  no_grant = take_turn(role, no_grant, no_grant and 0 or 1, 1)

  -- Overlapping readers send no signal, so only a poll restores an expired queue.
  if no_grant and role ~= 'ignores' and no_grant[${RETRY_AFTER}] < 0 then
    no_grant[${RETRY_AFTER}] = ${HEAD_POLL_MS}
  end
  return no_grant
end
