-- The `redis` library, built on `execute`, which returns an error as a table. Returns the function that runs a script.
local execute = ...

redis = {pcall = execute}

function redis.call(...)
  local reply = execute(...)
  if type(reply) == 'table' and reply.err then
    error(reply)
  end
  return reply
end

function redis.error_reply(message)
  return {err = message}
end

-- The model refuses only the commands of clients, and none inside a script.
function redis.acl_check_cmd()
  return true
end

return function(script, keys, arguments)
  KEYS, ARGV = keys, arguments
  local has_ended, reply = pcall(script)
  if has_ended or type(reply) == 'table' then
    return reply
  end
  return {err = 'ERR ' .. tostring(reply)}
end
