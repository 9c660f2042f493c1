//! The faults that the simulated network can inject, and the builder that turns a fault into a rule.
//!
//! For example, `link.on(Matcher::kind(CallKind::Acquire)).nth(2).lose_replies()` lets the second acquire of a process
//! run on the server, and loses its reply.

use std::time::Duration;

use super::Network;
use super::matcher::Matcher;
use super::rule::{Effect, Rule, Turns};
use crate::error::Refusal;

/// What goes wrong with one call.
///
/// Faults also apply to signals, which have no reply. Both kinds of delay make a signal late, and
/// [`Repeat`](Self::Repeat) delivers it twice. A loss, a reset or a refusal drops the signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The request never arrives.
    Lose,
    /// The request runs, but its reply never arrives.
    LoseReply,
    /// The request takes this much longer. It arrives even after its sender has given up.
    DelayRequest(Duration),
    /// The reply takes this much longer.
    DelayReply(Duration),
    /// The network duplicates the request, which runs again this much later. The second reply is dropped.
    Repeat(Duration),
    /// The call fails at once, and the client knows that it was not sent.
    RefuseConnection,
    /// The call fails at once with a broken connection, but the request still runs.
    ResetAfterRequest,
    /// The request runs, and the connection breaks instead of a reply.
    ResetInsteadOfReply,
    /// The server replies with an error, and does not run the request.
    Refuse(Refusal),
    /// The request has no effect because it is too late, as when an overloaded process is slow to send it.
    MissUseBy,
    /// The process is cut off from all servers for this long, starting with this call.
    Partition(Duration),
    /// The server freezes for this long, before this call arrives.
    Freeze(Duration),
    /// The process dies instead of sending this call.
    Crash,
}

impl Fault {
    /// Whether the fault happens after the request has run.
    pub(super) const fn concerns_reply(self) -> bool {
        matches!(self, Self::LoseReply | Self::DelayReply(_) | Self::ResetInsteadOfReply)
    }
}

/// Builds a rule for matching calls.
///
/// A rule fires at every matching call, unless the fault's method says otherwise, or [`nth`](Self::nth) or
/// [`times`](Self::times) restricts it.
///
/// A rule for replies also affects matching signals. A rule that delays or holds requests affects signals only if its
/// matcher explicitly lists [`CallKind::Signal`](super::CallKind::Signal).
#[derive(Debug)]
#[must_use = "nothing happens until a fault is chosen"]
pub struct Faults {
    network: Network,
    matcher: Matcher,
    /// The matches at which the rule fires, if `nth` or `times` has chosen them.
    turns: Option<Turns>,
}

impl Faults {
    pub(super) fn new(network: &Network, matcher: Matcher) -> Self {
        Self {
            network: network.clone(),
            matcher,
            turns: None,
        }
    }

    /// Fires only at match `number`. The next match is number 1.
    pub fn nth(mut self, number: u64) -> Self {
        assert!(number > 0, "matches are counted from 1");
        self.turns = Some(number..=number);
        self
    }

    /// Fires at the first `count` matches.
    pub fn times(mut self, count: u64) -> Self {
        self.turns = Some(1..=count);
        self
    }

    /// Injects any fault.
    pub fn inject(self, fault: Fault) -> Rule {
        self.add(Effect::Fault(fault), u64::MAX)
    }

    /// Loses requests and signals.
    pub fn black_hole(self) -> Rule {
        self.inject(Fault::Lose)
    }

    /// Runs requests, and loses their replies.
    pub fn lose_replies(self) -> Rule {
        self.inject(Fault::LoseReply)
    }

    /// Delays requests. Other calls overtake them.
    pub fn delay_requests(self, by: Duration) -> Rule {
        self.inject(Fault::DelayRequest(by))
    }

    /// Delays replies. Other replies overtake them.
    pub fn delay_replies(self, by: Duration) -> Rule {
        self.inject(Fault::DelayReply(by))
    }

    /// Holds requests back until [`Rule::release`]. They then arrive in order, even if their sender has given up.
    pub fn hold_requests(self) -> Rule {
        self.add(Effect::HoldRequest, u64::MAX)
    }

    /// Holds replies back until [`Rule::release`].
    pub fn hold_replies(self) -> Rule {
        self.add(Effect::HoldReply, u64::MAX)
    }

    /// Fails calls before they are sent, like a closed port.
    pub fn refuse_connections(self) -> Rule {
        self.inject(Fault::RefuseConnection)
    }

    /// Replies with an error instead of running the requests.
    pub fn refuse(self, refusal: Refusal) -> Rule {
        self.inject(Fault::Refuse(refusal))
    }

    /// Runs the first match, and resets the connection instead of replying.
    pub fn swallow_reply_then_reset(self) -> Rule {
        self.add(Effect::Fault(Fault::ResetInsteadOfReply), 1)
    }

    /// Resets the connection as soon as the first match is sent. The request still runs.
    pub fn cut_after_request(self) -> Rule {
        self.add(Effect::Fault(Fault::ResetAfterRequest), 1)
    }

    /// Runs the first match twice in a row.
    pub fn repeat_request(self) -> Rule {
        self.add(Effect::Fault(Fault::Repeat(Duration::ZERO)), 1)
    }

    /// Installs the rule. It fires at the first `times` matches, unless the test has chosen other matches.
    fn add(self, effect: Effect, times: u64) -> Rule {
        let rule = Rule::new(self.matcher, effect, self.turns.unwrap_or(1..=times));
        self.network.state().rules.push(rule.clone());
        rule
    }
}
