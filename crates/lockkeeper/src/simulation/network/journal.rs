//! Keeps a journal of the traffic of the simulated network, for the assertions of tests and for debugging.
//!
//! The *log* lists the calls that were sent. The *trace* lists what happened to each call and when: for example that it
//! was sent, met a fault, ran on the server, or was lost.

use std::sync::Arc;
use std::time::Duration;

use super::call::Call;
use super::rule::Effect;

/// Something that happened to a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Sent,
    /// A fault or a hold was applied to the call.
    Suffered(Effect),
    /// The server ran the request.
    Ran,
    /// The reply or the signal reached the process.
    Arrived,
    /// An error reached the process.
    Failed,
    Lost,
}

pub(super) struct Journal {
    /// Whether calls and events are kept. Calls are counted in either case.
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
        self.events
            .iter()
            .map(|(at, call, event)| trace_line(*at, call, *event))
            .collect()
    }
}

fn trace_line(at: Duration, call: &Call, event: Event) -> String {
    let start = format!(
        "{at:?} #{} link {} node {} {:?}",
        call.number, call.link, call.node, call.kind
    );
    match event {
        Event::Sent => format!("{start} {:?} {:?} {}", call.names, call.owners, call.detail),
        Event::Suffered(effect) => format!("{start} suffers {effect:?}"),
        _ => format!("{start} {event:?}"),
    }
}
