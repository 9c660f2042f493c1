local call, pcall = redis.call, redis.pcall
local time = call('TIME')
-- The server time in microseconds.
local now = time[1] * 1000000 + time[2]
