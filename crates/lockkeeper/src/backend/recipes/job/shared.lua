-- The function that all scripts of a job share. KEYS[1] is the job's mark: the time of its latest recorded run.

-- Returns the mark, or ${NO_MARK} if there is none. If the key has other data, returns nil and the error reply.
local function read_mark()
  local text = get_string(KEYS[1])
  if not text then
    return ${NO_MARK}
  end
  if type(text) ~= 'string' then
    return nil, is_failure(text) and text or {3, now, kind_of(KEYS[1])}
  end
  local mark = (text == '0' or string.find(text, '^[1-9]%d*$')) and tonumber(text)
  if not mark or mark >= ${MARK_LIMIT} then
    return nil, {3, now, 'string'}
  end
  return mark
end
