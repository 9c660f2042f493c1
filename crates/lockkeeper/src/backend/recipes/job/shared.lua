-- The function that all scripts of a job share.

-- Returns the mark, or ${NO_MARK} if there is none. If the key has other data, returns nil and the error reply.
local function read_mark()
  local text = get_string(KEYS.mark)
  if not text then
    return ${NO_MARK}
  end
  if type(text) ~= 'string' then
    return nil, is_failure(text) and text or {${WRONG_KIND}, now, kind_of(KEYS.mark)}
  end

  local is_number = text == '0' or string.find(text, '^[1-9]%d*$')
  local mark = is_number and tonumber(text)
  if not mark or mark >= ${MARK_LIMIT_MS} then
    return nil, {${WRONG_KIND}, now, 'string'}
  end
  return mark
end
