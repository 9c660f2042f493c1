-- The common parts of the scripts for detached holds. mutex/transfer.rs has the rules.

-- Makes a write that changes nothing, for the release of a hold that is gone. An earlier request may have released it
-- on this master only, and WAIT proves nothing without a write. A note that exists is that of a later hold.
local function replicate_absence(key_note)
  if call('PTTL', key_note) ~= -2 then
    return extend_and_replicate(key_note, 1)
  end
  -- A server that is out of memory allows SET only after another write command.
  call('PEXPIRE', key_note, 0)
  call('SET', key_note, '', 'PX', 1)
  call('PEXPIRE', key_note, 0)
end

-- Performs a transfer, and returns the script's reply.
--   check(owner)  as in `grant`
--   write()       replaces the old owner id and the lease, and removes the old note
--   key_record    the key of the grant record, or nil if that is in the lock's hash
local function transfer(check, write, key_record)
  if ARGV.lease + 0 < 1 then
    return redis.error_reply('ERR bad arguments')
  end
  if is_late(ARGV.use_by, ARGV.timeout) then
    return {${LATE}, now}
  end

  local no_grant, is_holder = check(ARGV.owner)
  if is_holder then
    extend_and_replicate(KEYS.lock, ARGV.lease)
    extend(KEYS.note, ARGV.lease)
    if key_record then
      extend(key_record, ARGV.lease)
    end
    return {${DONE}, now}
  end

  local _, has_old_hold = check(ARGV.from)
  if not has_old_hold then
    return no_grant or {${NOT_HELD}, now}
  end

  write()
  if ARGV.note ~= '' then
    call('SET', KEYS.note, ARGV.note, 'PX', ARGV.lease)
  end
  return {${DONE}, now}
end
