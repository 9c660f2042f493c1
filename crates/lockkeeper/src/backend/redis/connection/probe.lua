-- probe: writes, finds or removes a short-lived key, on the server to which the first key routes the request.
--
-- KEYS[1]  route   any key; it only routes the request
-- KEYS[2]  probe   the key of the probe, with a random name
--
-- ARGV[1]  action  write, find or remove
--
-- Reply    1 if this server has the key, else 0
--
-- Cost     1 command, O(1).
local key = KEYS.probe
if ARGV.action == 'write' then
  call('SET', key, '', 'PX', '5000')
  return 1
end
return ARGV.action == 'find' and call('EXISTS', key) or call('PEXPIRE', key, '0')
