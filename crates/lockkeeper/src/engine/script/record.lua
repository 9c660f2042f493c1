-- shared/record: what we remember of a number. It stands between the header and the body of a script.

-- The name of the object that a number was made as, if one of our steps made it not long ago.
local function kind_on_record(key)
  local name = text_at(key)
  return type(name) == 'string' and #name <= 32 and string.find(name, '^%l[%l ]*$') and name or nil
end
