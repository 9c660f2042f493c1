//! The log of calls, and the trace of what happened to them.

use std::sync::Arc;
use std::time::Duration;

use super::call::Call;
use super::rule::Effect;

/// Something that happened to a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Sent,
    Suffered(Effect),
    Ran,
    /// The reply or the signal reached the process.
    Arrived,
    /// An error reached the process.
    Failed,
    Lost,
}

pub(super) struct Journal {
    pub(super) is_kept: bool,
    sent: u64,
    calls: Vec<Arc<Call>>,
    events: Vec<(Duration, Arc<Call>, Event)>,
}

impl Journal {
    pub(super) const fn new() -> Self {
        Self {
            is_kept: true,
            sent: 0,
            calls: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(super) const fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn calls(&self) -> &[Arc<Call>] {
        &self.calls
    }

    /// Gives a call its number, and logs it.
    pub(super) fn add(&mut self, mut call: Call) -> Arc<Call> {
        call.number = self.sent;
        self.sent += 1;
        let call = Arc::new(call);
        if self.is_kept {
            self.calls.push(Arc::clone(&call));
        }
        self.note(call.at, &call, Event::Sent);
        call
    }

    pub(super) fn note(&mut self, at: Duration, call: &Arc<Call>, event: Event) {
        if self.is_kept {
            self.events.push((at, Arc::clone(call), event));
        }
    }

    pub(super) fn clear(&mut self) {
        self.calls.clear();
        self.events.clear();
    }

    pub(super) fn trace(&self) -> Vec<String> {
        let line = |(at, call, event): &(Duration, Arc<Call>, Event)| {
            let (number, link, node, kind) = (call.number, call.link, call.node, call.kind);
            let start = format!("{at:?} #{number} link {link} node {node} {kind:?}");
            match event {
                Event::Sent => format!("{start} {:?} {:?} {}", call.names, call.owners, call.detail),
                Event::Suffered(effect) => format!("{start} suffers {effect:?}"),
                _ => format!("{start} {event:?}"),
            }
        };
        self.events.iter().map(line).collect()
    }
}
