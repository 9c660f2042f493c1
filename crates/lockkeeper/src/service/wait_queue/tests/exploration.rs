//! Explores orders of events on the state machine: all short ones, and longer ones at random.
//!
//! A model plays the callers, the dispatcher and the server. Its dispatcher runs only when the real one would be woken.
//! After each order of events the object becomes free, and every waiter must be served. Timers may not help with that,
//! except for the backoff after a failure. So a lost wake-up fails the test.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::{CORE, ClockedQueue, trying, waiting};
use crate::base::clock::Moment;
use crate::base::token::Token;
use crate::engine::{
    Audience, Busy, Cause, FENCED_MUTEX, MUTEX, ObjectSpec, Released, SEMAPHORE, Seen, SignalTable, StepError,
    Subscription, WRITER,
};
use crate::service::attempt::{Attempt, AttemptOutcome, Request};
use crate::service::hold::Hold;
use crate::service::hold_end::HoldEnd;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::state::{
    Admission, AfterDirect, DirectCaller, DirectEnd, DirectRole, DispatcherPause, DispatcherStep,
};
use crate::service::wait_queue::waiter::LocalWaiter;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Lock,
    TryLock,
    CancelHead,
    Dispatch,
    /// The server grants the oldest attempt in flight. `Busy` and `Fail` are the other outcomes.
    Grant,
    Busy,
    Fail,
    /// The newest attempt in flight becomes the oldest.
    Overtake,
    Signal,
    Unlock,
    ReleaseReply,
    /// The oldest guard's hold is lost on the server.
    Lose,
    Tick,
}

const EVENTS: [Event; 13] = [
    Event::Lock,
    Event::TryLock,
    Event::CancelHead,
    Event::Dispatch,
    Event::Grant,
    Event::Busy,
    Event::Fail,
    Event::Overtake,
    Event::Signal,
    Event::Unlock,
    Event::ReleaseReply,
    Event::Lose,
    Event::Tick,
];

const OBJECTS: [&ObjectSpec; 4] = [&MUTEX, &FENCED_MUTEX, &SEMAPHORE, &WRITER];

/// The state of the dispatcher's task.
enum Task {
    Stopped,
    Ready,
    Asleep(DispatcherPause, Option<Arc<Hold>>),
    AwaitingReply,
}

/// An attempt in flight.
enum Sent {
    Direct {
        caller: DirectCaller,
        request: Box<Request>,
        since: Moment,
    },
    /// The waiter, the number of tokens that it asks for, and the signals seen before the attempt.
    Dispatched(Arc<LocalWaiter>, u32, Seen),
}

fn lost_request(now: Moment) -> FailureStreak {
    let error = StepError::possible(Cause::no_reply("reply", "host", Duration::from_millis(1)));
    FailureStreak::of(error, now)
}

struct Model {
    queue: ClockedQueue,
    subscription: Subscription,
    dispatcher: Task,
    is_woken: bool,
    waiters: VecDeque<Arc<LocalWaiter>>,
    sent: VecDeque<Sent>,
    /// The hold of each live guard.
    guards: VecDeque<Arc<Hold>>,
    /// The releases in flight.
    releases: u32,
    /// When the latest hold was granted.
    budget_since: Moment,
    tick_ms: u64,
    last_reserved_token: u64,
    last_used_token: u64,
    history: Vec<Event>,
}

impl Model {
    fn new(spec: &'static ObjectSpec) -> Self {
        let subscription = Arc::new(SignalTable::new(|_| {})).subscribe("releases");
        subscription.channel().set_live(true);

        let mut queue = ClockedQueue::new(spec);
        queue.settings.handoff.count = 2;

        Self {
            budget_since: queue.now(),
            queue,
            subscription,
            dispatcher: Task::Stopped,
            is_woken: false,
            waiters: VecDeque::new(),
            sent: VecDeque::new(),
            guards: VecDeque::new(),
            releases: 0,
            tick_ms: 20,
            last_reserved_token: 0,
            last_used_token: 0,
            history: Vec::new(),
        }
    }

    #[track_caller]
    fn check(&self, holds: bool, rule: &str) {
        assert!(
            holds,
            "{rule}: {} after {:?}",
            self.queue.target.spec.kind, self.history
        );
    }

    fn is_mutex(&self) -> bool {
        [&MUTEX, &FENCED_MUTEX].contains(&self.queue.target.spec)
    }

    fn has_lead(&self) -> bool {
        let is_lead = |sent: &Sent| matches!(sent, Sent::Direct { caller, .. } if caller.role == DirectRole::Lead);
        self.sent.iter().any(is_lead)
    }

    fn holds_mutex(&self) -> bool {
        self.is_mutex() && self.guards.iter().any(|hold| hold.is_live())
    }

    /// Whether the event can happen now. New callers stop at four, which keeps the number of orders small.
    fn allows(&self, event: Event) -> bool {
        match event {
            Event::Lock | Event::TryLock => self.waiters.len() + self.sent.len() < 4,
            Event::CancelHead => !self.waiters.is_empty(),
            Event::Dispatch => match &self.dispatcher {
                Task::Stopped | Task::AwaitingReply => false,
                Task::Ready => true,
                Task::Asleep(pause, hold) => {
                    self.is_woken
                        || pause.is_over(self.queue.now())
                        || pause
                            .seen
                            .is_some_and(|seen| !self.subscription.channel().is_unchanged(seen))
                        || hold.as_ref().is_some_and(|hold| !hold.is_live() && !hold.is_released())
                }
            },
            Event::Grant => !self.sent.is_empty() && self.guards.is_empty(),
            Event::Busy | Event::Fail => !self.sent.is_empty(),
            Event::Overtake => self.sent.len() > 1 && self.history.last() != Some(&Event::Overtake),
            Event::Signal | Event::Tick => matches!(self.dispatcher, Task::Asleep(..) | Task::AwaitingReply),
            Event::Unlock => !self.guards.is_empty(),
            Event::ReleaseReply => self.releases > 0,
            Event::Lose => self.guards.front().is_some_and(|hold| hold.is_live()),
        }
    }

    fn allowed(&self) -> Vec<Event> {
        EVENTS.into_iter().filter(|event| self.allows(*event)).collect()
    }

    fn apply(&mut self, event: Event) {
        self.history.push(event);
        let now = self.queue.now();

        match event {
            Event::Lock | Event::TryLock => self.arrive(event == Event::Lock),
            Event::CancelHead => _ = self.queue.state.leave(&self.waiters.pop_front().unwrap()),
            Event::Dispatch => self.dispatch(),
            Event::Grant | Event::Busy | Event::Fail => self.reply(event),
            Event::Overtake => self.sent.rotate_right(1),
            Event::Signal => self.subscription.channel().signal(),
            Event::Unlock => {
                let hold = self.guards.pop_front().unwrap();
                self.hand_off_or_release(&hold, self.queue.target.hands_off_locally() && hold.is_live());
            }
            Event::ReleaseReply => {
                self.releases -= 1;
                let freed = Some(Released::Freed { receivers: 0 });
                self.queue.state.released(freed, &self.queue.settings, now);
            }
            Event::Lose => self.guards[0].end(&HoldEnd::GoneOnServer),
            Event::Tick => self.queue.now += self.tick_ms,
        }

        let commands = std::mem::take(&mut self.queue.state.commands);
        self.check(commands.fail.is_empty(), "a short outage fails no waiter");
        self.is_woken |= commands.wake_dispatcher;
        if commands.start_dispatcher {
            self.check(matches!(self.dispatcher, Task::Stopped), "only one dispatcher runs");
            self.dispatcher = Task::Ready;
        }

        let is_running = !matches!(self.dispatcher, Task::Stopped);
        self.check(is_running || self.waiters.is_empty(), "waiters have a dispatcher");
        let is_attempting = is_running || !self.sent.is_empty();
        self.check(
            self.queue.state.is_attempting() == is_attempting,
            "all attempts are counted",
        );
        let is_releasing = self.releases > 0;
        self.check(
            self.queue.state.is_releasing() == is_releasing,
            "all releases are counted",
        );
    }

    fn arrive(&mut self, waits: bool) {
        let request = if waits { waiting() } else { trying() };
        match self.queue.arrive(&request) {
            Admission::Direct(caller) => {
                let is_lead = caller.role == DirectRole::Lead;
                self.check(!is_lead || !self.has_lead(), "only one caller leads");
                let may_probe = !waits || self.queue.target.spec == &SEMAPHORE;
                self.check(is_lead || may_probe, "a further caller for a lock only queues");
                self.check(!self.holds_mutex(), "no request is sent for a held mutex");
                self.check(!waits || self.waiters.is_empty(), "a new waiter does not overtake");
                self.sent.push_back(Sent::Direct {
                    caller,
                    request: Box::new(request),
                    since: self.queue.now(),
                });
            }
            Admission::Queued(waiter) => {
                self.check(waits, "a try is never queued");
                self.waiters.push_back(waiter);
            }
            Admission::Busy(_) => {
                let is_taken = self.holds_mutex() || !self.waiters.is_empty();
                self.check(!waits && is_taken, "only a try fails, and only behind another caller");
            }
        }
    }

    fn dispatch(&mut self) {
        self.is_woken = false;
        let channel = self.subscription.channel();
        self.dispatcher = match self.queue.next() {
            DispatcherStep::Stop(_) => Task::Stopped,
            DispatcherStep::TakeBack(_) => panic!("a guard in use is taken back after {:?}", self.history),
            DispatcherStep::Pause(pause, hold) => Task::Asleep(pause, hold),
            DispatcherStep::Subscribe(topic) => {
                self.queue.state.subscribed(topic, channel);
                Task::Ready
            }
            DispatcherStep::DeclareTotal => panic!("a total is declared after {:?}", self.history),
            DispatcherStep::Attempt(waiter, plan) => {
                self.check(!self.has_lead(), "attempts follow the lead");
                let is_releasing = self.is_mutex() && self.releases > 0;
                self.check(!self.holds_mutex() && !is_releasing, "attempts follow the release");
                self.sent
                    .push_back(Sent::Dispatched(waiter, plan.block, channel.seen(Audience::All)));
                Task::AwaitingReply
            }
        };
    }

    fn reply(&mut self, event: Event) {
        match self.sent.pop_front().unwrap() {
            Sent::Direct { caller, request, since } => self.reply_to_caller(event, caller, &request, since),
            Sent::Dispatched(waiter, block, seen) => self.reply_to_dispatcher(event, &waiter, block, seen),
        }
    }

    fn reply_to_caller(&mut self, event: Event, caller: DirectCaller, request: &Request, started: Moment) {
        let now = self.queue.now();
        let attempt = Arc::new(Attempt::new(&CORE, &self.queue.target, request, 1));
        let outcome = match event {
            Event::Grant => AttemptOutcome::Granted(attempt.grant(now, 1, 1)),
            Event::Busy => AttemptOutcome::Busy(Busy::until(None)),
            _ => AttemptOutcome::Failed(lost_request(now)),
        };
        let end = DirectEnd {
            caller,
            request,
            started,
            attempt: &attempt,
            outcome,
            open: Ok(()),
        };

        match self.queue.state.direct_ended(end, &self.queue.settings, now) {
            AfterDirect::Holds(_) => {
                let hold = self.grant(1);
                let token = self.queue.state.next_token(&hold);
                self.add_guard(&hold, token);
            }
            AfterDirect::Waits(waiter) => {
                let earlier = self.waiters.partition_point(|other| other.serial < waiter.serial);
                self.waiters.insert(earlier, waiter);
            }
            AfterDirect::Refused(_) | AfterDirect::Failed(_) => {
                self.check(request.wait_timeout == trying().wait_timeout, "only a try gives up");
            }
        }
        self.queue.state.direct_caller_done(caller);
    }

    fn reply_to_dispatcher(&mut self, event: Event, waiter: &Arc<LocalWaiter>, block: u32, seen: Seen) {
        self.dispatcher = Task::Ready;
        let now = self.queue.now();
        let ClockedQueue { state, settings, .. } = &mut self.queue;

        match event {
            Event::Grant => {
                let hold = self.grant(block);
                self.hand_off_or_release(&hold, true);
            }
            Event::Busy => state.found_busy(waiter, Busy::until(None), Some(seen), settings, now),
            _ => state.failed(waiter, lost_request(now), settings, now),
        }
    }

    fn grant(&mut self, block: u32) -> Arc<Hold> {
        self.budget_since = self.queue.now();
        let first_token = self.last_reserved_token + 1;
        self.last_reserved_token += u64::from(block);
        self.queue.grant_tokens(&waiting(), first_token, block)
    }

    fn hand_off_or_release(&mut self, hold: &Arc<Hold>, may_hand_off: bool) {
        let now = self.queue.now();
        if may_hand_off && let Some((waiter, token)) = self.queue.state.hand_off(hold, &self.queue.settings, now) {
            let head = self.waiters.pop_front().unwrap();
            self.check(Arc::ptr_eq(&head, &waiter), "waiters are served in order");
            let is_in_budget = now.since(self.budget_since) <= self.queue.settings.handoff.time;
            self.check(is_in_budget, "local hand-offs stay within the budget");
            waiter.take();
            return self.add_guard(hold, token);
        }

        let is_known = self
            .queue
            .state
            .unreleased_holds()
            .any(|other| Arc::ptr_eq(other, hold));
        self.check(is_known, "the queue knows a hold until its release");

        if hold.mark_released(&HoldEnd::Released, now).is_ok() {
            self.queue.state.release_hold(hold, now);
            self.releases += 1;
        } else {
            self.queue.state.abandon_hold(hold, now);
        }
    }

    fn add_guard(&mut self, hold: &Arc<Hold>, token: Token) {
        let unused = self.last_used_token + 1..=self.last_reserved_token;
        self.check(unused.contains(&token.get()), "tokens rise within their block");
        self.last_used_token = token.get();
        self.guards.push_back(Arc::clone(hold));
    }

    /// Frees the object, and checks that all waiters are served.
    fn finish(mut self) {
        self.apply(Event::Signal);
        if self.history.contains(&Event::Fail) {
            // Skip the longest backoff.
            self.queue.now += 1_000;
        }

        let progress = [Event::Dispatch, Event::Unlock, Event::ReleaseReply, Event::Grant];
        while let Some(event) = progress.into_iter().find(|event| self.allows(*event)) {
            self.check(self.history.len() < 200, "the dispatcher does not spin");
            self.apply(event);
        }

        self.check(self.waiters.is_empty(), "every waiter is served");
        self.check(matches!(self.dispatcher, Task::Stopped), "the dispatcher stops");
    }
}

#[test]
fn every_order_of_six_events_keeps_the_rules() {
    for spec in OBJECTS {
        let mut orders: Vec<Vec<Event>> = vec![Vec::new()];
        while let Some(order) = orders.pop() {
            let mut model = Model::new(spec);
            for event in &order {
                model.apply(*event);
            }

            if order.len() < 6 {
                orders.extend(model.allowed().into_iter().map(|next| [&order[..], &[next]].concat()));
            }
            model.finish();
        }
    }
}

#[test]
fn random_orders_of_events_keep_the_rules() {
    for seed in 0..6_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut model = Model::new(random.choice(OBJECTS).unwrap());
        for _ in 0..random.usize(7..50) {
            model.apply(random.choice(model.allowed()).unwrap());
        }
        model.finish();
    }
}

/// Short ticks and a full queue, so that the end of the hand-off budget crosses the other events.
#[test]
fn random_orders_with_local_handoffs_keep_the_rules() {
    for seed in 0..1_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut model = Model::new(&MUTEX);
        model.tick_ms = 1;
        model.queue.settings.handoff.count = 6;

        for _ in 0..120 {
            let mut events = model.allowed();
            // Three times in four, leave out the events that would interrupt a run of hand-offs.
            if random.u8(..4) > 0 {
                events.retain(|event| {
                    !matches!(
                        event,
                        Event::TryLock | Event::CancelHead | Event::Busy | Event::Fail | Event::Lose
                    )
                });
            }

            let event = random.choice(events).unwrap_or(Event::Tick);
            model.apply(event);
        }

        model.finish();
    }
}
