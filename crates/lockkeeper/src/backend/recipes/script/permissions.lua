-- Fails the request unless the server allows every command of this script. permissions.rs explains why and how.
do
  local function try_each(try, key)
    return ${TRIES}
  end
  local key = unpack(KEYS, 1, 1)
  local ask = redis.acl_check_cmd

  -- The fast path. It raises an error before Redis 7, and for a command that the server does not know.
  local can_ask, are_allowed = _G.pcall(try_each, ask, key)
  if are_allowed ~= true then
    local refusal
    try_each(function(command, ...)
      local is_forbidden = can_ask and not ask(command, ...)

      -- A forbidden command is run anyway. That changes nothing, but the server then lists it in its ACL LOG.
      local result
      if is_forbidden or not can_ask then
        result = redis.pcall(command, ...)
      end

      local message = type(result) == 'table' and result.err or ''
      local name = "'" .. string.lower(command) .. "'"
      local says_so = string.find(message, "can't run this command") or string.find(message, 'no permissions to run')
      if is_forbidden or says_so then
        refusal = 'NOPERM this user has no permissions to run the ' .. name .. ' command'
      elseif string.find(message, 'Unknown .*command') or string.find(message, 'not allowed from script') then
        refusal = 'ERR unknown command ' .. name
      end
      return not refusal and not string.find(message, 'OOM command', 1, true)
    end, can_ask and key or key .. '\255')

    if refusal then
      return {err = refusal}
    end
  end
end
