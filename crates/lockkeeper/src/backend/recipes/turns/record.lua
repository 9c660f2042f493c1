-- Reads and writes the yield record, which says for which waiters a free object is kept.
--
-- `key` is always the key of that record, and record.rs explains its fields.

-- Returns the yield record. It is empty if there is none, or if it was written before the server's clock stepped back.
local function parse_yield(key)
  local text = pcall('GETRANGE', key, '0', '255')
  local ends, polled = string.match(type(text) == 'string' and text or '', '^(%d+) (%d+)')
  if not ends or ends + 0 > now + ${MAX_YIELD_US} or polled + 0 > now + ${MAX_POLLS_FOR} * 1000 then
    return {ends = 0, polled = 0}
  end
  return {ends = ends + 0, polled = polled + 0}
end

-- The cached record. A script uses only one yield record, and reads it only once.
local yield_record = nil

-- Returns the yield record, which the caller may change if it then writes it.
local function read_yield(key)
  yield_record = yield_record or parse_yield(key)
  return yield_record
end

-- Writes the yield record with a TTL of `ttl` milliseconds. Returns whether the write succeeded.
local function write_yield(key, record, ttl)
  local text = integer(record.ends) .. ' ' .. integer(record.polled)
  return pcall('SET', key, text, 'PX', integer(ttl)).ok
end

-- Like `write_yield`, but keeps a longer TTL.
local function extend_yield(key, record, ttl)
  return write_yield(key, record, math.max(tonumber(pcall('PTTL', key)) or 0, ttl))
end
