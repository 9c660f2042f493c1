//! The pub/sub messages of the objects, and the entries of the queue from which a remote hand-off is made.

use std::time::Duration;

use crate::base::owner::Owner;
use crate::engine::{Channel, Notice, QUEUE_POLL_INTERVAL, QueueEntry, RemoteGrant, SignalTable};

/// How far the token in a message may be ahead of the server's time.
///
/// Tokens follow that time, but each reserved block can move them slightly ahead. Beyond this limit, the client asks
/// the server to confirm the grant.
const MAX_TOKEN_LEAD_MICROS: u64 = 60 * 60 * 1_000_000;

/// A published message.
#[derive(Clone, Debug)]
pub(crate) enum Message {
    Number(i64),
    /// The lock is left free for outside subscribers. Redisson parses this message as the number 0.
    OutsideTurn,
    Unknown,
    Handoff(Notice),
}

/// The payload of [`Message::OutsideTurn`].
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
        // The table must be unlocked here. Waking may drop a task of a stopped runtime, which then unsubscribes.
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
    /// Parses a stored entry.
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

/// The grant of a remote hand-off that expires at `ends`, in milliseconds of server time.
pub(crate) fn remote_grant(first_token: u64, block: u32, ends: u64, life: Duration) -> RemoteGrant {
    RemoteGrant {
        first_token,
        block,
        life,
        ends,
        outlasts,
    }
}

/// How long a grant lasts from the server time `refused_at`, if it is plausible and was made soon after that.
fn outlasts(grant: &RemoteGrant, refused_at: u64) -> Option<Duration> {
    let expires_at = grant.ends.checked_mul(1_000)?;
    let granted_at = expires_at.saturating_sub(u64::try_from(grant.life.as_micros()).ok()?);
    // Any client can publish on the channel, so reject values that the server would not send.
    let is_plausible = grant.first_token.checked_sub(granted_at)? <= MAX_TOKEN_LEAD_MICROS;
    // The server refused this owner id after the hand-off, which is dated in milliseconds. Or it did so more than
    // one and a half polls before, and the possible drift since then would use up the first renewal's allowance.
    let is_stale = granted_at > refused_at + QUEUE_POLL_INTERVAL * 1_500 || granted_at + 1_000 <= refused_at;
    let left = Duration::from_micros(expires_at.checked_sub(refused_at)?);
    (is_plausible && !is_stale).then_some(left)
}

impl Notice {
    /// Parses a payload. Returns `None` if it is not a hand-off message.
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
