//! The formats of the pub/sub messages, and of the entries in a mutex's queue on the server.
//!
//! Most messages are a number, as in Redisson, and only wake the waiters. A remote hand-off has two messages of its
//! own: `granted ...` gives the lock to a waiter, and `retry-after ...` sets the time of a waiter's next request.
//!
//! The Redis engine parses each message that it receives. The embedded engine delivers a [`Message`] directly.

use std::time::Duration;

use crate::base::owner::Owner;
use crate::engine::{Channel, Notice, QUEUE_POLL_INTERVAL, QueueEntry, RemoteGrant, SignalTable};

/// How far the token in a hand-off message may be ahead of the server's time.
///
/// Tokens follow the server's time in microseconds, but each reserved block can move them slightly ahead. If a token
/// leads by more than this, the client does not trust the message, and confirms the grant with a request.
const MAX_TOKEN_LEAD_MICROS: u64 = 60 * 60 * 1_000_000;

/// A published message.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// An ordinary signal. The meaning of the number depends on the object.
    Number(i64),
    /// A yield has begun: the lock is left free for clients outside its queue.
    OutsideTurn,
    /// A payload in no known format.
    Unknown,
    /// A message to one process in the queue of a mutex or fair mutex.
    Handoff(Notice),
}

/// The payload of [`Message::OutsideTurn`].
///
/// Redisson reads it as the number 0, which means a release. Lockkeeper's queued waiters can tell it from `0`, and keep
/// sleeping.
pub(crate) const OUTSIDE_TURN: &str = "00";

impl Message {
    /// Parses a payload. An unknown one still wakes the waiters, but carries no number.
    pub(crate) fn parse(payload: &str) -> Self {
        match Notice::read(payload) {
            Some(message) => Self::Handoff(message),
            None if payload == OUTSIDE_TURN => Self::OutsideTurn,
            None => payload.parse().map_or(Self::Unknown, Self::Number),
        }
    }

    /// Delivers the message to this process's subscribers of a channel.
    pub(crate) fn deliver(self, table: &SignalTable, name: &str) {
        // The table's lock must not be held during the delivery. Waking a task of a stopped runtime may drop that task.
        // The task then unsubscribes, which needs the same lock.
        if let Some(channel) = table.get(name) {
            self.deliver_to(&channel);
        }
    }

    /// Delivers the message to the subscribers of one channel.
    pub(crate) fn deliver_to(self, channel: &Channel) {
        match self {
            Self::Number(number) => channel.message(Some(number)),
            Self::Unknown => channel.message(None),
            Self::OutsideTurn => channel.outside_turn(),
            Self::Handoff(notice) => channel.notify(notice),
        }
    }
}

impl From<i64> for Message {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

impl QueueEntry {
    /// Parses a stored entry, which has the form `<ttl> <tokens> <owner id>`.
    ///
    /// A hand-off to this waiter gives the lock that TTL (`life`), and reserves that many fencing tokens (`block`).
    pub(in crate::backend) fn read(entry: &str) -> Option<(Owner, Self)> {
        let mut words = entry.splitn(3, ' ');
        let queue_entry = Self {
            life: words.next()?.parse().ok()?,
            block: words.next()?.parse().ok()?,
        };
        Some((Owner::from_text(words.next()?), queue_entry))
    }

    /// Formats the entry as it is stored.
    pub(in crate::backend) fn entry(self, owner: &Owner) -> String {
        format!("{} {} {}", self.life, self.block, owner.as_str())
    }
}

/// The grant of a remote hand-off, with `block` fencing tokens from `first_token` on.
///
/// Its provisional lease has the length `life`, and expires at `ends`, in milliseconds of server time.
pub(crate) fn remote_grant(first_token: u64, block: u32, ends: u64, life: Duration) -> RemoteGrant {
    RemoteGrant {
        first_token,
        block,
        life,
        ends,
        outlasts,
    }
}

/// Computes how long a handed-off lock lasts, counted from the waiter's last busy reply.
///
/// The message may have been delayed, so the waiter cannot count from its arrival. But it knows both when it sent its
/// last request, and the server time of the busy reply: `busy_at`, in microseconds.
///
/// Returns `None` if the waiter must not rely on the message, and has to confirm the grant with a request.
fn outlasts(grant: &RemoteGrant, busy_at: u64) -> Option<Duration> {
    let expires_at = grant.ends.checked_mul(1_000)?;
    let granted_at = expires_at.saturating_sub(u64::try_from(grant.life.as_micros()).ok()?);
    // Any client can publish on the channel, so reject values that the server would not send. A real token is at or
    // slightly above the server time of its grant.
    let is_plausible = grant.first_token.checked_sub(granted_at)? <= MAX_TOKEN_LEAD_MICROS;
    // The message is stale in two cases:
    //
    // - The hand-off came more than one and a half poll intervals after the busy reply (the interval is in
    //   milliseconds, hence 1,500). The waiter must allow for clock drift over all that time, so too little of the
    //   lease might be left for the first renewal.
    // - The busy reply came after the hand-off. The waiter did not hold the lock then, so that grant has already ended.
    //   The hand-off is dated in whole milliseconds, hence the 1,000 microseconds.
    let is_stale = granted_at > busy_at + QUEUE_POLL_INTERVAL * 1_500 || granted_at + 1_000 <= busy_at;
    let left = Duration::from_micros(expires_at.checked_sub(busy_at)?);
    (is_plausible && !is_stale).then_some(left)
}

impl Notice {
    /// Parses `retry-after <ms>` or `granted <first token> <tokens> <expiry> <ttl> <owner id>`. `None` for other text.
    fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let kind = words.next()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        if kind == "retry-after" {
            return Some(Self::RetryAfter(Duration::from_millis(number()?)));
        }
        let (first_token, block) = (number()?, u32::try_from(number()?).ok()?);
        let grant = remote_grant(first_token, block, number()?, Duration::from_millis(number()?));
        let owner = Owner::from_text(words.next()?);
        (kind == "granted").then_some(Self::Granted(owner, grant))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PartialEq for RemoteGrant {
        fn eq(&self, other: &Self) -> bool {
            let fields = |grant: &Self| (grant.first_token, grant.block, grant.life, grant.ends);
            fields(self) == fields(other)
        }
    }

    #[test]
    fn messages_are_parsed_and_malformed_ones_are_rejected() {
        let grant = remote_grant(1_700_000_000_000_001, 1_500, 1_700_000_002_000, Duration::from_secs(2));
        for (message, text) in [
            (
                Notice::Granted(Owner::from_text("uuid:1"), grant),
                "granted 1700000000000001 1500 1700000002000 2000 uuid:1",
            ),
            (Notice::RetryAfter(Duration::from_secs(2)), "retry-after 2000"),
        ] {
            assert_eq!(Notice::read(text), Some(message));
        }
        for malformed in [
            "",
            "granted",
            "granted 1 -1 1 1 uuid:1",
            "granted 1 1 1 1",
            "retry-after",
            "retry-after far",
            "1",
        ] {
            assert_eq!(Notice::read(malformed), None, "{malformed}");
        }
    }
}
