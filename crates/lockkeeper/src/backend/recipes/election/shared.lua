-- The function that both release scripts of the election share. KEYS[1] is the election, and KEYS[2] its channel.

-- Ends the term of `owner`, or of any leader if that is nil. Returns the reply.
local function end_term(owner)
  local kind = kind_of(KEYS[1])
  if kind ~= 'none' and kind ~= 'hash ${ELECTION_MODE}' then
    return {3, now, kind}
  end
  if kind == 'none' or owner and call('HEXISTS', KEYS[1], owner) == 0 then
    return {1, now}
  end
  call('UNLINK', KEYS[1])
  return {0, now, publish(KEYS[2], '${TERM_ENDED}')}
end
