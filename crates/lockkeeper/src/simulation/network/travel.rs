//! Carries requests, replies and signals across the simulated network, and applies their faults.
//!
//! The models send a request with `Link::call`, and a signal with `Link::signal`. A request and its reply are two
//! *legs* of one `Trip`, and a signal has a single leg. At the start of each leg, the faults from the rules and from
//! the chooser are combined into a `Route`, which says what happens on that leg.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::journal::Event;
use super::rule::{Effect, Leg};
use super::{Call, Fault, Link, Outage, Rule, State};
use crate::base::lock;
use crate::engine::{Cause, StepError};

/// The combined effect of all faults on one leg of a call.
#[derive(Default)]
struct Route {
    delay: Duration,
    /// The rules that hold the message back. It travels on when all of them have been removed.
    holds: Vec<Rule>,
    repeat_after: Option<Duration>,
    refusal: Option<Cause>,
    is_lost: bool,
    is_unsent: bool,
    is_reset: bool,
}

/// A call on its way.
#[derive(Clone)]
struct Trip {
    link: Link,
    call: Arc<Call>,
    /// The fault that the network's chooser has picked for this call.
    chosen: Option<Fault>,
}

impl Link {
    /// Sends a request at once, and returns the future of its reply.
    ///
    /// `run` is the server's work for the request. Depending on the faults, it runs never, once or twice. It may also
    /// run after `timeout` has expired, or after the future was dropped.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        call: Call,
        timeout: Duration,
        run: impl FnMut() -> Result<T, StepError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StepError>> {
        let node = call.node;
        let (reply, replied) = oneshot::channel();
        if let Some(trip) = Trip::begin(self, Call { timeout, ..call }) {
            trip.send(run, reply);
        }

        let timer = sleep(timeout);
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(reply) = replied => reply,
                () = timer => Err(StepError::possible(Cause::no_reply("reply", format!("node {node}"), timeout))),
            }
        })
    }

    /// Sends a message from a server to this process. As with TCP, a partition delays the message until it ends.
    pub(crate) fn signal(&self, call: Call, mut deliver: impl FnMut() + Send + 'static) {
        let Some(trip) = Trip::begin(self, call) else { return };
        let route = trip.route(Leg::Signal);
        if route.is_lost || route.is_unsent || route.is_reset || route.refusal.is_some() {
            return trip.note(Event::Lost);
        }

        self.network().spawn(async move {
            trip.cross(&route).await;
            for wait in [Some(Duration::ZERO), route.repeat_after].into_iter().flatten() {
                pause(wait).await;
                tokio::select! {
                    biased;
                    () = trip.link.crashed() => return trip.note(Event::Lost),
                    () = trip.link.until(|state| trip.is_open(state)) => trip.note(Event::Arrived),
                }
                deliver();
            }
        });
    }
}

impl Trip {
    /// Logs a call, and asks the chooser for a fault. Returns `None` if the process has crashed.
    fn begin(link: &Link, call: Call) -> Option<Self> {
        if link.is_crashed() {
            return None;
        }

        let network = link.network();
        let call = network.state().journal.add(Call {
            link: link.number(),
            at: network.now(),
            ..call
        });

        // The chooser may itself cause a signal, such as by publishing, which enters this function again. So the
        // chooser is taken out of its mutex while it runs, and is not asked about that signal.
        let mut chooser = lock(&network.0.chooser).take();
        let chosen = chooser.as_mut().and_then(|choose| choose(&call));
        *lock(&network.0.chooser) = chooser;

        let link = link.clone();
        Some(Self { link, call, chosen })
    }

    fn send<T: Send + 'static>(
        self,
        mut run: impl FnMut() -> Result<T, StepError> + Send + 'static,
        reply: oneshot::Sender<Result<T, StepError>>,
    ) {
        let route = self.route(Leg::Request);
        let network = self.link.network().clone();
        let is_open = self.is_open(&network.state());
        if route.is_unsent || is_open && network.is_stopped(self.call.node) {
            let refused = StepError::not_sent(format!("node {} refused the connection", self.call.node));
            return self.finish(reply, Err(refused));
        }

        let mut reply = Some(reply);
        if let Some(reply) = reply.take_if(|_| route.is_reset) {
            self.finish(reply, Err(self.reset()));
        }
        if route.is_lost || !is_open {
            return self.note(Event::Lost);
        }

        network.state().in_flight += 1;
        let in_flight = DropGuard::new((), move |()| {
            let mut state = network.state();
            state.in_flight -= 1;
            let is_drained = state.in_flight == 0;
            drop(state);
            if is_drained {
                network.0.drained.notify_waiters();
            }
        });

        self.link.network().clone().spawn(async move {
            let _in_flight = in_flight;
            self.cross(&route).await;
            let Some(result) = self.serve(&route, &mut run).await else {
                return self.note(Event::Lost);
            };

            let repeating = async {
                if let Some(wait) = route.repeat_after {
                    pause(wait).await;
                    drop(self.serve(&route, &mut run).await);
                }
            };
            futures_util::future::join(self.answer(reply, result), repeating).await;
        });
    }

    /// Runs a request that has arrived. Returns `None` if the server never gets it.
    async fn serve<T>(
        &self,
        route: &Route,
        run: &mut impl FnMut() -> Result<T, StepError>,
    ) -> Option<Result<T, StepError>> {
        let node = self.call.node;
        pause(self.link.network().enqueue_at(node)).await;
        let is_awake = |state: &State| !matches!(state.outages.get(&node), Some(Outage::Frozen(_)));
        self.link.until(is_awake).await;

        let outage = self.link.network().state().outages.get(&node).copied();
        match (outage, route.refusal.clone()) {
            (Some(Outage::Stopped), _) => Some(Err(self.reset())),
            (Some(_), _) => None,
            (None, Some(cause)) => Some(Err(StepError::none(cause))),
            (None, None) => {
                self.note(Event::Ran);
                let result = run();

                let check = self.link.network().state().check.clone();
                if let Some(check) = check {
                    check();
                }
                Some(result)
            }
        }
    }

    /// Carries a reply back, unless the connection was reset before.
    async fn answer<T>(&self, reply: Option<oneshot::Sender<Result<T, StepError>>>, result: Result<T, StepError>) {
        let Some(reply) = reply else { return };
        let route = self.route(Leg::Reply);
        self.cross(&route).await;
        if route.is_lost || !self.is_open(&self.link.network().state()) {
            return self.note(Event::Lost);
        }
        self.finish(reply, if route.is_reset { Err(self.reset()) } else { result });
    }

    fn finish<T>(&self, reply: oneshot::Sender<Result<T, StepError>>, result: Result<T, StepError>) {
        self.note(if result.is_ok() { Event::Arrived } else { Event::Failed });
        drop(reply.send(result));
    }

    /// Waits until no rule holds the message back, and then for the leg's latency and delay.
    async fn cross(&self, route: &Route) {
        for rule in &route.holds {
            rule.removed().await;
        }
        pause(self.link.latency() + route.delay).await;
    }

    /// Fires the rules for one leg, and combines their faults with the chooser's fault.
    fn route(&self, leg: Leg) -> Route {
        let mut route = Route::default();
        let rules = {
            let mut state = self.link.network().state();
            state.rules.retain(|rule| !rule.is_removed());
            state.rules.clone()
        };

        for rule in rules {
            match rule.fire(&self.call, leg) {
                Some(Effect::Fault(fault)) => self.suffer(fault, &mut route),
                Some(hold) => {
                    self.note(Event::Suffered(hold));
                    route.holds.push(rule);
                }
                None => {}
            }
        }

        let is_due = |fault: &Fault| leg == Leg::Signal || fault.concerns_reply() == (leg == Leg::Reply);
        if let Some(fault) = self.chosen.filter(is_due) {
            self.suffer(fault, &mut route);
        }
        route
    }

    fn suffer(&self, fault: Fault, route: &mut Route) {
        self.note(Event::Suffered(Effect::Fault(fault)));
        match fault {
            Fault::Lose | Fault::LoseReply => route.is_lost = true,
            Fault::DelayRequest(by) | Fault::DelayReply(by) => route.delay += by,
            Fault::Repeat(after) => route.repeat_after = Some(after),
            Fault::RefuseConnection => route.is_unsent = true,
            Fault::ResetAfterRequest | Fault::ResetInsteadOfReply => route.is_reset = true,
            Fault::Refuse(refusal) => route.refusal = Some(Cause::Refused(refusal, refusal.to_string())),
            Fault::MissUseBy => route.refusal = Some(Cause::Late),
            Fault::Partition(length) => self.link.partition_for(length),
            Fault::Freeze(length) => self.link.network().freeze_for(self.call.node, length),
            Fault::Crash => self.link.crash(),
        }
    }

    /// Whether messages pass between the process and the server's machine.
    fn is_open(&self, state: &State) -> bool {
        let Call { link, node, .. } = *self.call;
        state.links[link].reaches(node) && state.outages.get(&node) != Some(&Outage::Isolated)
    }

    fn reset(&self) -> StepError {
        connection_reset(self.call.node)
    }

    fn note(&self, event: Event) {
        let network = self.link.network();
        network.state().journal.note(network.now(), &self.call, event);
    }
}

/// The error of a call whose connection broke after it was sent.
pub(crate) fn connection_reset(node: usize) -> StepError {
    StepError::possible(Cause::Unreachable(format!("node {node} reset the connection")))
}

/// Sleeps for `length`. If that is zero, returns at once without setting a timer.
pub(crate) async fn pause(length: Duration) {
    if !length.is_zero() {
        sleep(length).await;
    }
}
