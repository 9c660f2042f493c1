-- election/acquire: starts a term for an owner, or returns the time left of the current term.
--
-- KEYS[1]  the election: a hash of `mode`, the leader's owner id with the candidate's description, and its grant record
-- KEYS[2]  the clock key: a sorted set that keeps the fencing tokens rising (store/token.rs)
-- KEYS[3]  Redisson's fencing token: if this key exists, new tokens exceed it and are written to it
-- KEYS[4]  the channel that announces the start and the end of each term
-- KEYS[5]  the yield record: says for which waiters a free object is kept (turns/record.rs)
--
-- ARGV[1]  owner id
-- ARGV[2]  lease in milliseconds
-- ARGV[3]  the maximum number of fencing tokens to reserve
-- ARGV[4]  use-by: the server time in microseconds after which this request has no effect
-- ARGV[5]  the request's timeout in microseconds: a use-by more than twice this far ahead counts as invalid
-- ARGV[6]  the candidate's description
-- ARGV[7]  the role in priorities (turns/priority.rs): empty to ignore them, "id waited" if starving, else 0
--
-- Reply    {0, server time, first token, tokens}  granted; a retry gets the same tokens
--          {1, server time, PTTL}                 another owner leads
--          {1, server time, left, retry}          the same; the caller has the priority, and retries in `retry` ms
--          {2, server time}                       the use-by has passed or is too far ahead
--          {3, server time, kind}                 a key holds another kind of object
--          TOKENEXHAUSTED                         no token is left, or a token key is invalid
--
-- Cost     8 commands when a term starts, 7 when another owner leads, each O(log(clock key size)), and O(subscribers).
--          All checks come before the first write, which a server that is out of memory refuses.
local function check_leader(owner)
  local kind = kind_of(KEYS[1])
  if kind ~= 'hash ${ELECTION_MODE}' then
    return kind ~= 'none' and {3, now, kind}
  end
  if call('HEXISTS', KEYS[1], owner) == 0 then
    return {1, now, call('PTTL', KEYS[1])}
  end
  return nil, true
end

local function check(owner)
  return check_priority(KEYS[5], ARGV[7], check_leader(owner))
end

return grant(check, function(owner, record)
  call('HSET', KEYS[1], 'mode', '${ELECTION_MODE}', owner, ARGV[6], owner .. '${GRANT_SUFFIX}', record)
  call('PEXPIRE', KEYS[1], ARGV[2])
  publish(KEYS[4], '${TERM_STARTED}')
end)
