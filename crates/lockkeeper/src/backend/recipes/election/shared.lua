-- The function that both release scripts of the election share.

-- Ends the term of `owner`, or of any leader if that is nil. Returns the reply.
local function end_term(owner)
  local kind = kind_of(KEYS.lock)
  if kind == 'none' then
    return {${NOT_THERE}, now}
  end
  if kind ~= 'hash ${ELECTION_MODE}' then
    return {${WRONG_KIND}, now, kind}
  end
  if owner and call('HEXISTS', KEYS.lock, owner) == 0 then
    return {${NOT_THERE}, now}
  end

  call('UNLINK', KEYS.lock)
  return {${DONE}, now, publish(KEYS.channel, '${TERM_ENDED}')}
end
