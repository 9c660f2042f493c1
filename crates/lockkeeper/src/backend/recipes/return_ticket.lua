-- return_ticket: removes the ticket of a waiter that leaves, and sends the signal that those behind it expect of it.
--
-- KEYS[1]  main     the name, by which proxies route the request
-- KEYS[2]  tickets  the ticket queue (turns/tickets.rs)
-- KEYS[3]  channel  the signal channel
--
-- ARGV[1]  ticket   "<permits> <id>"
--
-- Reply    {${DONE}, server time}  the ticket is not in the queue any more
--
-- Cost     up to 8 commands, each O(log(waiters)), and O(subscribers). Works when the server is out of memory.
local number = pcall('ZSCORE', KEYS.tickets, ARGV.ticket)
if type(number) == 'string' then
  remove_ticket(KEYS.tickets)

  -- Readers that wait together share a number, and only the last of them signals.
  if call('ZCOUNT', KEYS.tickets, number, number) == 0 then
    publish(KEYS.channel, '${RELEASED}')
  end
end

return {${DONE}, now}
