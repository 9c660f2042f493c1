//! What a keeper has learnt from its TLS handshakes: that the servers speak TLS, and which of them are overloaded.
//!
//! When a fleet reconnects, its handshakes queue up on the server. One that completes late shows that the server is
//! alive, and how long that queue is. Further attempts would only lengthen it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::lock;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::connect::authority;

/// A server counts as overloaded for this many times as long as its slow handshake took.
///
/// The login and the first requests each wait in the same queue, which may still be growing.
const OVERLOAD_FACTOR: u32 = 16;

const MAX_OVERLOAD: Duration = Duration::from_secs(60);

/// The handshakes with all servers of one URL.
#[derive(Debug, Default)]
pub(crate) struct HandshakeHistory {
    has_any: AtomicBool,
    /// The overload of each `host:port` whose latest handshake was slow.
    overloads: Mutex<BTreeMap<String, Range<Instant>>>,
}

impl HandshakeHistory {
    /// Notes a handshake that has just completed.
    #[cfg_attr(
        not(feature = "tls-no-provider"),
        allow(dead_code, reason = "nothing is encrypted in this build")
    )]
    pub(super) fn note(&self, host: &str, port: u16, took: Duration) {
        self.has_any.store(true, Ordering::Relaxed);

        let now = Instant::now();
        let server = authority(host, port);
        let mut overloads = lock(&self.overloads);
        overloads.retain(|other, overload| *other != server && now < overload.end);
        if took > NO_REPLY_AFTER {
            overloads.insert(server, now..now + (OVERLOAD_FACTOR * took).min(MAX_OVERLOAD));
        }
    }

    pub(super) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// The start and the end of a server's current overload.
    pub(crate) fn overload(&self, host: &str, port: u16) -> Option<Range<Instant>> {
        let overload = lock(&self.overloads).get(&authority(host, port)).cloned();
        overload.filter(|overload| Instant::now() < overload.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test(paused)]
    async fn a_slow_handshake_marks_only_its_server_and_only_for_a_while() {
        let history = HandshakeHistory::default();

        history.note("a", 1, Duration::from_secs(10));
        assert!(history.overload("a", 1).is_some());
        assert_eq!(history.overload("a", 2), None);

        tokio::time::sleep(MAX_OVERLOAD).await;
        assert_eq!(history.overload("a", 1), None);
    }

    #[test(paused)]
    async fn a_quick_handshake_ends_an_overload() {
        let history = HandshakeHistory::default();
        history.note("a", 1, Duration::from_secs(1));
        history.note("a", 1, Duration::from_millis(5));
        assert_eq!(history.overload("a", 1), None);
    }
}
