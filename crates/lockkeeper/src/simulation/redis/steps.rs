//! Describes each step as a `Call` for the simulated network, and runs steps on a simulated Redis server.

use std::sync::Arc;
use std::time::Duration;

use super::RedisDefect;
use super::server::ModelServer;
use crate::backend::embedded::dispatch;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::engine::{
    Acquired, Action, Cause, ForceRelease, InFlightRequests, Inspect, READER, Renew, Reply, Step, StepError, Target,
    WRITER,
};
use crate::simulation::network::{Call, CallKind};

/// A reply, and when its step ran.
pub(super) struct Served {
    pub(super) reply: Reply,
    /// When the step ran, on the server's clock and in microseconds.
    pub(super) server_time: u64,
    /// When the step ran, on the network's clock.
    pub(super) at: Duration,
}

/// Describes a step for the network.
///
/// The call's detail is the kind of object. For a step that replaces a hold, and for an operation, it also names the
/// action.
pub(super) fn describe(step: &Step, node: usize) -> Call {
    let of = |kind, target: &Target| Call {
        names: vec![target.name.as_str().to_owned()],
        detail: match target.spec {
            spec if spec == &READER => "reader".to_owned(),
            spec if spec == &WRITER => "writer".to_owned(),
            spec => spec.to_string(),
        },
        ..Call::new(kind, node)
    };

    match step {
        Step::Acquire(step) => {
            let mut call = of(CallKind::Acquire, &step.target);
            call.owners.push(step.owner.as_str().to_owned());
            call.lease = Some(Duration::from_millis(step.lease_ms));
            if step.from.is_some() {
                call.detail += match step.target.spec {
                    spec if spec == &WRITER => " upgrade",
                    spec if spec == &READER => " downgrade",
                    _ => " transfer",
                };
            }
            call
        }
        Step::Renew(entries) => {
            let mut call = Call::new(CallKind::Renew, node);
            for entry in entries {
                let one = of(CallKind::Renew, &entry.target);
                call.names.extend(one.names);
                call.owners.push(entry.owner.as_str().to_owned());
                call.detail = one.detail;
                call.lease = call.lease.max(Some(Duration::from_millis(entry.lease_ms())));
            }
            call
        }
        Step::Release(step) => Call {
            owners: vec![step.owner.as_str().to_owned()],
            ..of(CallKind::Release, &step.target)
        },
        Step::ForceRelease(ForceRelease(target)) => of(CallKind::ForceRelease, target),
        Step::ReturnTicket(step) => of(CallKind::ReturnTicket, &step.target),
        Step::Operate(step) => {
            let is_raise = matches!(step.action, Action::RaiseToken { .. });
            let kind = if is_raise {
                CallKind::RaiseToken
            } else {
                CallKind::Operate
            };
            let call = of(kind, &step.target);
            Call {
                owners: vec![step.idempotency_key.as_str().to_owned()],
                detail: format!("{} {:?}", call.detail, step.action),
                ..call
            }
        }
        Step::Inspect(Inspect { name, .. }) => Call {
            names: vec![name.as_str().to_owned()],
            ..Call::new(CallKind::Inspect, node)
        },
    }
}

/// Takes the client's `InFlightRequests` out of a step, and leaves empty ones in their place.
///
/// The model passes the step itself to the server. Without this, the server's code could update the client's own
/// `InFlightRequests`, and the client would learn the outcome of a request whose reply was lost.
pub(super) fn detach(step: &mut Step) -> Vec<Arc<InFlightRequests>> {
    let take = |requests: &mut Arc<InFlightRequests>| std::mem::replace(requests, Arc::new(InFlightRequests::new()));
    match step {
        Step::Acquire(step) => vec![take(&mut step.requests)],
        Step::Renew(entries) => entries.iter_mut().map(|entry| take(&mut entry.requests)).collect(),
        Step::Operate(step) => vec![take(&mut step.requests)],
        Step::Release(_) | Step::ForceRelease(_) | Step::ReturnTicket(_) | Step::Inspect(_) => Vec::new(),
    }
}

impl ModelServer {
    /// Runs a step, unless it arrives after `use_by`.
    ///
    /// `use_by` is a time on the network's clock, so it stays exact even if a test moves the server's clock.
    pub(super) fn serve(&self, step: Step, use_by: Option<Duration>) -> Result<Served, StepError> {
        let at = self.network().now();
        if use_by.is_some_and(|use_by| at > use_by) && !self.has(RedisDefect::RunsLateRequests) {
            return Err(StepError::none(Cause::Late));
        }
        if self.has(RedisDefect::ForgetsTokens) {
            self.remove(CLOCK_KEY);
        }
        if let Step::Renew(entries) = &step
            && self.has(RedisDefect::RenewalsCutTtls)
        {
            self.cut_ttls(entries);
        }

        let server_time = self.now().server_time;
        let mut reply = self.with_store(|store| dispatch(step, store))?;
        if let Reply::Acquired(Acquired::Busy(busy)) = &mut reply
            && self.has(RedisDefect::OmitsTimeLeft)
        {
            busy.time_left_ms = None;
            busy.retry_after_ms = None;
        }
        Ok(Served { reply, server_time, at })
    }

    fn cut_ttls(&self, entries: &[Renew]) {
        for entry in entries {
            let key = entry.target.name.as_str();
            if self.holder(key).as_deref() == Some(entry.owner.as_str()) {
                self.with_store(|store| store.clamp_ttl(key, 0, entry.longest_ms));
            }
        }
    }
}
