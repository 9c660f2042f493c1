--!df flags=allow-undeclared-keys
-- rwlock/release_write: releases the write hold, and wakes all waiters (Redisson's layout).
--
-- KEYS[1]  lock          a hash of `mode` and each holder's hold count
-- KEYS[2]  hold_prefix   the prefix of the keys of all read holds
-- KEYS[3]  channel       the signal channel
-- KEYS[4]  grant_record  "<first token> <number of tokens> <time of the grant>"
--
-- ARGV[1]  owner         owner id
--
-- Reply    {${DONE}, server time, receivers}   released; `receivers` subscribers got the signal
--          {${NOT_THERE}, server time}         not held by this owner
--          {${WRONG_KIND}, server time, kind}  a key holds another kind of object
--
-- Cost     about 10 commands, O(1) and O(subscribers), and 2 per read hold of a Redisson writer, up to
--          ${MAX_READ_HOLDS}. Works when the server is out of memory.
local mode, kind = mode_of(KEYS.lock)
if kind then
  return {${WRONG_KIND}, now, kind}
end
if mode ~= 'write' or call('HEXISTS', KEYS.lock, ARGV.owner) == 0 then
  return {${NOT_THERE}, now}
end

call('UNLINK', KEYS.grant_record)

-- A Redisson writer can also have read holds. If so, the hash stays for them, in read mode.
local left = 0
if call('HLEN', KEYS.lock) > 2 then
  left = longest_read_ttl(KEYS.lock, KEYS.hold_prefix, ARGV.owner)
end
if left == 0 then
  call('UNLINK', KEYS.lock)
else
  call('HSET', KEYS.lock, 'mode', 'read')
  call('HDEL', KEYS.lock, ARGV.owner)
  if left then
    call('PEXPIRE', KEYS.lock, left)
  end
end

return {${DONE}, now, publish(KEYS.channel, '${WAKE_ALL}')}
