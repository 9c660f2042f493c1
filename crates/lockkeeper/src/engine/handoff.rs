//! The pub/sub messages of a remote hand-off.

use std::fmt;
use std::time::Duration;

use crate::base::owner::Owner;

/// A message from the server to one process in the queue of a mutex.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HandoffMessage {
    /// The lock was handed off to this owner.
    Granted(Owner, RemoteGrant),
    /// The lock is reserved this long for another process, which may not respond. The next waiter retries then.
    RetryAfter(Duration),
}

/// A grant that arrived in a hand-off message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemoteGrant {
    pub(crate) first_token: u64,
    pub(crate) block: u32,
    /// The server time at which the grant expires, in milliseconds.
    pub(crate) ends: u64,
    /// The lifetime of the grant.
    pub(crate) life: Duration,
}

impl HandoffMessage {
    /// Parses a payload. Returns `None` if it is not a hand-off message.
    pub(crate) fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let kind = words.next()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        if kind == "retry-after" {
            return Some(Self::RetryAfter(Duration::from_millis(number()?)));
        }
        let grant = RemoteGrant {
            first_token: number()?,
            block: u32::try_from(number()?).ok()?,
            ends: number()?,
            life: Duration::from_millis(number()?),
        };
        let owner = Owner::from_text(words.next()?);
        (kind == "granted").then_some(Self::Granted(owner, grant))
    }
}

impl fmt::Display for HandoffMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted(owner, grant) => write!(
                f,
                "granted {} {} {} {} {}",
                grant.first_token,
                grant.block,
                grant.ends,
                grant.life.as_millis(),
                owner.as_str()
            ),
            Self::RetryAfter(life) => write!(f, "retry-after {}", life.as_millis()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_malformed_ones_are_rejected() {
        let grant = RemoteGrant {
            first_token: 1_700_000_000_000_001,
            block: 1_500,
            ends: 1_700_000_002_000,
            life: Duration::from_secs(2),
        };
        for (message, text) in [
            (
                HandoffMessage::Granted(Owner::from_text("uuid:1"), grant),
                "granted 1700000000000001 1500 1700000002000 2000 uuid:1",
            ),
            (HandoffMessage::RetryAfter(Duration::from_secs(2)), "retry-after 2000"),
        ] {
            assert_eq!(message.to_string(), text);
            assert_eq!(HandoffMessage::read(text), Some(message));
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
            assert_eq!(HandoffMessage::read(malformed), None, "{malformed}");
        }
    }
}
