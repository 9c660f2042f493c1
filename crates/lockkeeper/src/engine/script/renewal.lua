-- shared/renewal: the part of a renewal that does not depend on the layout. It stands behind a script that declares the keys and
-- arguments, and that defines
--   FIRST_OWNER        the place of the first owner among the arguments
--   holds(key, owner)  tells whether the owner holds the lock, and what the server told of the key, which may be an error
local call = redis.call
local time = call('TIME')
local now = time[1] * 1000000 + time[2]
-- Arithmetic turns texts into numbers, and raises an error where there is none.
local use_by, limit, lease, longest, life = ARGV[1] + 0, ARGV[2] + 0, ARGV[3] + 0, ARGV[4] + 0, ARGV[5] + 0
if lease < 1 or longest < lease or life < 1 then
  return redis.error_reply('ERR bad arguments')
end
if now > use_by or use_by > now + 2 * limit then
  return {2, now}
end

local reply = {0, now}
-- An end told as a moment costs the server less than one told as a span, and one text does for all.
local due = string.format('%.0f', math.floor(now / 1000) + lease)
local count = #ARGV - FIRST_OWNER + 1
local records = #KEYS - count
for i = 1, count do
  local key = KEYS[i]
  local is_held, told = holds(key, ARGV[FIRST_OWNER + i - 1])
  if is_held then
    if lease == longest then
      -- No honest life is longer than the one that begins now.
      call('PEXPIREAT', key, due)
    else
      local left = call('PTTL', key)
      if left < lease then
        call('PEXPIREAT', key, due)
      elseif left > longest then
        call('PEXPIRE', key, ARGV[4])
      end
    end
    if i <= records and call('PTTL', KEYS[count + i]) < life then
      call('PEXPIRE', KEYS[count + i], ARGV[5])
    end
  else
    if type(told) == 'table' and not string.find(told.err, 'WRONGTYPE', 1, true) then
      return told
    end
    reply[#reply + 1] = i
  end
end
return reply
