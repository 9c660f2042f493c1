-- plain_mutex/acquire_uncontended: acquires a free mutex without waiters (plain layout). In any other case it declines,
-- and the client then runs plain_mutex/acquire.
--
-- KEYS[1]  lock          a string with the owner id of the holder
-- KEYS[2]  clock         a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  peer_token    Redisson's fencing token
-- KEYS[4]  yield_record  says for which waiters a free object is kept (turns/record.rs)
-- KEYS[5]  grant_record  "<first token> <number of tokens> <time of the grant>"
-- KEYS[6]  tickets       the ticket queue (turns/tickets.rs); left out if the caller ignores it
--
-- ARGV[1]  owner         owner id
-- ARGV[2]  lease         TTL in milliseconds, at least 1
-- ARGV[3]  use_by        the server time in microseconds after which this request has no effect
-- ARGV[4]  timeout       of the request, in microseconds: a use-by more than twice this far ahead is invalid
--
-- Reply    server time       granted, with that time as the only token
--          ${NAME_DECLINED}  declined because of this name
--          ${DECLINED}       declined because of the server's clock, memory or permissions
--
-- Cost     6 commands, or 8 while the tokens of another name are ahead of the clock, each O(log(clock key size)).
local record, declined = take_time_as_token()
if not record then
  return declined
end

if not pcall('SET', KEYS.lock, ARGV.owner, 'PX', ARGV.lease).ok then
  return ${DECLINED}
end
call('SET', KEYS.grant_record, record, 'PX', ARGV.lease)
return now
