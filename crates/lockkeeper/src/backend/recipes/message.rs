//! The formats of the pub/sub messages, and of the entries in a mutex's queue on the server.
//!
//! Most messages are a number, as in Redisson, and only wake the waiters. A remote hand-off has two messages of its
//! own: `granted ...` gives the lock to a waiter, and `retry-after ...` sets the time of a waiter's next request.
//!
//! The Redis engine parses each message that it receives. The embedded engine delivers a [`Message`] directly.

use std::time::Duration;

use crate::base::owner::Owner;
use crate::engine::{Channel, Notice, QUEUE_POLL_INTERVAL_MS, QueueEntry, RemoteGrant, SignalTable};

/// How far the token in a hand-off message may be ahead of the server's time.
///
/// Tokens follow the server's time in microseconds. A grant can reserve many tokens at once, and the next grant starts
/// above those, so a real token can be slightly ahead of the clock. If a token is ahead by more than this, the client
/// does not trust the message, and confirms the grant with a request.
const MAX_TOKEN_LEAD_MICROS: u64 = 60 * 60 * 1_000_000;

/// A published message.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// An ordinary signal. The meaning of the number depends on the object.
    Number(i64),
    /// A yield has begun. It is the turn of the clients outside the queue, for which the lock is left free.
    OutsideTurn,
    /// A payload in no known format.
    Unknown,
    /// A message to one process in the queue of a mutex or fair mutex.
    Handoff(Notice),
}

/// Redisson's signal for the release of a mutex.
pub(crate) const RELEASED: i64 = 0;

/// [`RELEASED`] as text, so that the release without a script need not format it.
pub(crate) const RELEASED_PAYLOAD: &str = "0";

/// The payload of [`Message::OutsideTurn`].
///
/// A yield must wake Redisson's waiters, but not Lockkeeper's queued ones, which would only get a busy reply. Redisson
/// parses this payload as the number 0, its message for a release. Lockkeeper compares the text, and so can tell `00`
/// from `0`.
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

    /// Turns the notice of a remote hand-off into a call to retry at once, if replicas must confirm grants, or if
    /// acquires are paused.
    ///
    /// The waiter's request then finds its grant, and writes it again, so that the replicas can confirm it.
    #[cfg(feature = "redis")]
    pub(crate) fn unless_untrusted(self, is_untrusted: impl FnOnce() -> bool) -> Self {
        match self {
            Self::Handoff(Notice::Granted(..)) if is_untrusted() => Self::Handoff(Notice::RetryAfter(Duration::ZERO)),
            message => message,
        }
    }

    /// Delivers the message to this process's subscribers of a channel.
    pub(crate) fn deliver(self, table: &SignalTable, name: &str) {
        // `get` unlocks the table before it returns, which avoids a deadlock. The delivery wakes tasks, and waking a
        // task of a stopped runtime may drop that task. The dropped task unsubscribes, and locks the table to do so.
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
    /// The first two words are the terms of a hand-off to this waiter. `<ttl>` is the lock's TTL in milliseconds, and
    /// becomes the field `life`. `<tokens>` is the number of fencing tokens to reserve, and becomes `block`.
    pub(in crate::backend) fn read(entry: &str) -> Option<(Owner, Self)> {
        let mut words = entry.splitn(3, ' ');
        let queue_entry = Self {
            life_ms: words.next()?.parse().ok()?,
            block: words.next()?.parse().ok()?,
        };
        Some((Owner::from_text(words.next()?), queue_entry))
    }

    /// Formats the entry as it is stored.
    pub(in crate::backend) fn entry(self, owner: &Owner) -> String {
        format!("{} {} {}", self.life_ms, self.block, owner.as_str())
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
/// The message may have been delayed, so the waiter cannot count from its arrival. It counts from when it sent its last
/// request, which found the lock busy. `busy_at` is the server time of that busy reply, in microseconds. For example,
/// if the grant expires 3 seconds after `busy_at`, it lasts at least until 3 seconds after that request was sent.
///
/// Returns `None` if the waiter must not rely on the message, and has to confirm the grant with a request.
fn outlasts(grant: &RemoteGrant, busy_at: u64) -> Option<Duration> {
    let expires_at = grant.ends.checked_mul(1_000)?;
    let granted_at = expires_at.saturating_sub(u64::try_from(grant.life.as_micros()).ok()?);

    // Any client can publish on the channel, so reject values that the server would not send. A real token is at or
    // slightly above the server time of its grant.
    let is_plausible = grant.first_token.checked_sub(granted_at)? <= MAX_TOKEN_LEAD_MICROS;

    // The message is stale if the hand-off came too long after the busy reply, or before it:
    //
    // - Too long after: more than one and a half times `QUEUE_POLL_INTERVAL_MS`, the longest pause between a waiter's
    //   requests. The allowance for clock drift grows with the time since the busy reply, so it might leave too little
    //   of the lease for the first renewal.
    // - Before: the busy reply shows that the waiter did not hold the lock, so an earlier grant had ended by then.
    //
    // All times here are in microseconds. The factor 1,500 is 1.5 times the conversion from milliseconds. `granted_at`
    // was rounded down to a whole millisecond, so the second test adds 1,000.
    let is_stale = granted_at > busy_at + QUEUE_POLL_INTERVAL_MS * 1_500 || granted_at + 1_000 <= busy_at;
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

        let first_token = number()?;
        let block = u32::try_from(number()?).ok()?;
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
