//! All times of the ticket queue, and how they depend on each other. `ARCHITECTURE.md` describes the queue.
//!
//! The server's times come first. They are plain numbers, because the Lua scripts use them too. None of these times
//! affects exclusion: a wrong one only makes waiters slow, or lets them lose their order.

use std::time::Duration;

// The server's side: `backend/recipes/turns/tickets.rs` and `backend/recipes/rwlock/order.rs`.

/// The queue refuses nobody until its head has waited this long, because very short holds are faster without order.
pub(crate) const BINDS_AFTER_US: u64 = 10_000;

/// How often the head asks, which keeps the queue alive.
pub(crate) const HEAD_POLL_MS: u64 = 1_000;

/// How long the queue outlives the last request of its head. A poll may be late by one whole interval.
pub(crate) const TICKETS_TTL_MS: u64 = 2 * HEAD_POLL_MS;

/// The TTL of the readers' tickets. It is long, because no reader polls to renew it. A writer cuts it to one turn.
pub(crate) const READERS_TTL_MS: u64 = 60_000;

/// How long a free object is kept for the head. That is enough for a round trip to another continent.
pub(crate) const TURN_MS: u64 = 250;

// A turn begins by cutting one of the two TTLs. With a shorter TTL, the tickets would expire before the turn ends.
const _: () = assert!(TURN_MS < TICKETS_TTL_MS && TURN_MS < READERS_TTL_MS);

// A waiter without signals: `service/wait_queue/ticket.rs` and `service/wait_queue/state/busy.rs`.

/// A waiter without signals notices its turn late, which slows the whole queue. So it joins only once its process has
/// found the object busy for this long, without a grant.
///
/// Time in the local queue does not count. In a backlog, every waiter would otherwise join at once, each grant would
/// wait for a poll, and the backlog would never end.
pub(crate) const POLLER_JOINS_AFTER: Duration = Duration::from_secs(1);

/// The longest pause of a waiter that has a ticket but no signals.
pub(crate) const TICKET_POLL_INTERVAL: Duration = Duration::from_millis(200);

// Otherwise that waiter could sleep through its whole turn.
const _: () = assert!(TICKET_POLL_INTERVAL.as_millis() < TURN_MS as u128);

// A waiter that counts signals: `service/wait_queue/state/countdown.rs`.

/// Once signals arrive, how long the waiter sleeps for each one that it still awaits. This makes up for lost signals.
pub(crate) const TIMEOUT_PER_SIGNAL: Duration = Duration::from_millis(50);

/// The longest such sleep, however many signals the waiter awaits.
pub(crate) const MAX_SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A waiter may count signals for at least this long, even if its next poll was due earlier. The signals show that the
/// object is changing hands, so that poll is not needed.
pub(crate) const MIN_COUNTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
