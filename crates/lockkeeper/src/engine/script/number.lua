-- shared/number: tells apart what looks alike, the numbers of semaphores and latches. It stands behind shared/opening
-- and shared/record.

-- The text of the number under a key, nothing if there is none; and the word for what else is there. Our own record tells what
-- kind of object a number is, if there is one. Beside the permits of a semaphore there is nothing but that semaphore, which `keeps` them.
local function number_at(key, key_of_permits, key_of_record, name, keeps)
  local kind = kind_of(key)
  if kind ~= 'none' and kind ~= 'string' then
    return nil, kind
  end
  local permits = call('TYPE', key_of_permits).ok
  if permits ~= 'zset' and permits ~= 'none' then
    return nil, permits
  end
  if kind == 'none' and permits == 'none' or permits == 'zset' and keeps then
    return kind ~= 'none' and text_at(key) or nil
  end
  local known = kind_on_record(key_of_record)
  if known == name then
    known = nil
  end
  if known or permits == 'zset' then
    return nil, known or 'permits'
  end
  return text_at(key)
end

-- Remembers what the number is, for no longer than it lives.
local function note(key, key_of_record, word, life)
  local left = call('PTTL', key)
  life = life + 0
  call('SET', key_of_record, word, 'PX', left >= 0 and math.max(math.min(left, life), 1) or life)
end

-- The number was asked for or changed: it is remembered for longer, if it is remembered at all.
local function refresh(key, key_of_record, word, life)
  if kind_on_record(key_of_record) then
    note(key, key_of_record, word, life)
  end
end
