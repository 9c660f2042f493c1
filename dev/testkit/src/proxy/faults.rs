//! The faults that the proxy can inject.

use std::sync::Arc;
use std::time::Duration;

use super::matcher::Matcher;
use super::rule::{Fault, Rule, RuleBook, Turns, Way, Ways};

/// Builds a fault for matching traffic. Created by [`Proxy::on`](super::Proxy::on).
///
/// By default, delays, holds, drips and black holes fire at every match, and other faults only at the first.
/// [`nth`](Self::nth) and [`times`](Self::times) change that. Delays count traffic when it arrives, other faults just
/// before it is forwarded.
#[derive(Debug)]
#[must_use = "nothing happens until a fault is chosen"]
pub struct Faults {
    pub(super) book: Arc<RuleBook>,
    pub(super) matcher: Matcher,
    pub(super) turns: Option<Turns>,
}

#[allow(
    clippy::must_use_candidate,
    reason = "a fault is in force whether its rule is kept or not"
)]
impl Faults {
    /// Fires only at match `number`. The next match is number 1.
    ///
    /// # Panics
    ///
    /// If `number` is 0.
    pub fn nth(mut self, number: u64) -> Self {
        assert!(number > 0, "matches are counted from 1");
        self.turns = Some(Turns {
            first: number,
            count: Some(1),
        });
        self
    }

    /// Fires at the first `count` matches.
    pub fn times(mut self, count: u64) -> Self {
        self.turns = Some(Turns {
            first: 1,
            count: Some(count),
        });
        self
    }

    /// Delays requests. Traffic on a connection keeps its order.
    pub fn delay_requests(self, by: Duration) -> Rule {
        self.delay_requests_with_jitter(by, Duration::ZERO)
    }

    /// Like [`delay_requests`](Self::delay_requests), plus a random delay of up to `jitter`.
    pub fn delay_requests_with_jitter(self, by: Duration, jitter: Duration) -> Rule {
        self.always(Fault::Delay {
            ways: Ways::Only(Way::Requests),
            by,
            jitter,
        })
    }

    /// Delays replies, and with them all later replies on the connection.
    pub fn delay_replies(self, by: Duration) -> Rule {
        self.delay_replies_with_jitter(by, Duration::ZERO)
    }

    /// Like [`delay_replies`](Self::delay_replies), plus a random delay of up to `jitter`.
    pub fn delay_replies_with_jitter(self, by: Duration, jitter: Duration) -> Rule {
        self.always(Fault::Delay {
            ways: Ways::Only(Way::Replies),
            by,
            jitter,
        })
    }

    /// Holds back matching and later requests of a connection until [`Rule::release`].
    ///
    /// They are then forwarded even if the client has disconnected.
    pub fn hold_requests(self) -> Rule {
        self.always(Fault::Hold {
            ways: Ways::Only(Way::Requests),
        })
    }

    /// Holds back matching and later replies of a connection until [`Rule::release`].
    pub fn hold_replies(self) -> Rule {
        self.always(Fault::Hold {
            ways: Ways::Only(Way::Replies),
        })
    }

    /// Holds back both requests and replies until [`Rule::release`].
    pub fn hold(self) -> Rule {
        self.always(Fault::Hold { ways: Ways::Both })
    }

    /// Requests trickle to the server, `bytes` at a time with a `pause` after each.
    pub fn drip_requests(self, bytes: usize, pause: Duration) -> Rule {
        self.always(Fault::Drip {
            ways: Ways::Only(Way::Requests),
            bytes: bytes.max(1),
            pause,
        })
    }

    /// Replies trickle to the client, `bytes` at a time with a `pause` after each.
    pub fn drip_replies(self, bytes: usize, pause: Duration) -> Rule {
        self.always(Fault::Drip {
            ways: Ways::Only(Way::Replies),
            bytes: bytes.max(1),
            pause,
        })
    }

    /// Discards all traffic of a connection from the first match on.
    ///
    /// The connection is never closed. It stays dead after the rule is removed, because its stream has lost bytes. New
    /// connections are matched separately.
    pub fn black_hole(self) -> Rule {
        self.always(Fault::BlackHole)
    }

    /// The command runs, its reply is lost, and the client's connection is reset.
    pub fn swallow_reply_then_reset(self) -> Rule {
        self.once(Fault::SwallowReplyThenReset)
    }

    /// Forwards the request and resets the client's connection without waiting for the reply.
    ///
    /// The server still receives the whole request and runs it.
    pub fn cut_after_request(self) -> Rule {
        self.once(Fault::CutAfterRequest)
    }

    /// The request is sent to the server twice; the second reply is dropped, so that replies stay in step.
    pub fn repeat_request(self) -> Rule {
        self.once(Fault::RepeatRequest)
    }

    fn always(self, fault: Fault) -> Rule {
        let turns = self.turns.unwrap_or(Turns { first: 1, count: None });
        RuleBook::add(&self.book, self.matcher, fault, turns)
    }

    fn once(self, fault: Fault) -> Rule {
        let turns = self.turns.unwrap_or(Turns {
            first: 1,
            count: Some(1),
        });
        RuleBook::add(&self.book, self.matcher, fault, turns)
    }
}
