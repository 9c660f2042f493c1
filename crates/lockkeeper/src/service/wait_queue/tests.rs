//! The races that tests with real servers have met, each as a few events.

use std::sync::Arc;
use std::time::Duration;

use super::state::{Arrival, Call, Next, QueueState};
use super::waiter::Waiter;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::owner::OwnerSource;
use crate::engine::{
    Busy, COUNTING_SEMAPHORE, Cause, FENCED_MUTEX, InFlightRequests, MUTEX, ObjectSpec, SEMAPHORE, StepError, Target,
    Topic, WRITER,
};
use crate::error::Error;
use crate::object::options::Options;
use crate::service::cleanup::Closed;
use crate::service::core::Settings;
use crate::service::hold::{Grant, Hold};
use crate::service::meters::Meters;
use crate::service::request::Request;
use crate::service::waiting::Polling;

/// A queue with its clock, which tells milliseconds.
struct Bench {
    state: QueueState,
    target: Arc<Target>,
    settings: Settings,
    now: u64,
}

impl Bench {
    fn new(kind: &'static ObjectSpec) -> Self {
        let target = Arc::new(Target::new(kind, Name::new("seat").unwrap()));
        Self {
            state: QueueState::new(Arc::clone(&target)),
            target,
            settings: Settings::default(),
            now: 1,
        }
    }

    fn now(&self) -> Moment {
        Moment::from_nanos(self.now * 1_000_000)
    }

    fn arrive(&mut self, request: &Request) -> Arrival {
        self.state.arrive(request, self.now())
    }

    /// A caller that has to wait.
    fn queued(&mut self, request: &Request) -> Arc<Waiter> {
        match self.arrive(request) {
            Arrival::Queued(waiter, _) => waiter,
            other => panic!("{other:?}"),
        }
    }

    fn next(&mut self) -> Next {
        self.state.next(&self.settings, self.now())
    }

    /// The caller for whom the dispatcher asks now.
    fn asked(&mut self) -> Arc<Waiter> {
        match self.next() {
            Next::Attempt { waiter, .. } => waiter,
            other => panic!("{other:?}"),
        }
    }

    fn refuse(&mut self, waiter: &Arc<Waiter>) {
        let channel = crate::engine::embedded::EmbeddedEngine::new();
        let subscription = crate::engine::Engine::subscribe(&channel, &self.target, &Topic::CHANGE);
        self.state.subscribed(Topic::CHANGE, subscription.channel());
        let seen = subscription.channel().seen(false);
        self.state.count_attempt(waiter);
        self.state
            .refused(waiter, Busy::until(None), Some(seen), &self.settings, self.now());
    }

    fn grant(&mut self, request: &Request) -> Arc<Hold> {
        let grant = Grant {
            target: Arc::clone(&self.target),
            owner: OwnerSource::new().next(),
            requests: Arc::new(InFlightRequests::new()),
            spec: request.spec.clone(),
            asked: request.spec.terms.milliseconds,
            trusted: request.spec.terms.trusted(),
            first_token: 7,
            block: 1,
            member_tokens: Box::default(),
            granted: self.now(),
            server_time: 7,
            late_queue_entry: None,
        };
        let hold = Arc::new(Hold::new(grant, self.now(), Arc::new(Meters::new())));
        assert!(self.state.install(&hold, self.now()).is_none());
        hold
    }

    fn is_pausing(&mut self) -> bool {
        matches!(self.next(), Next::Pause(..))
    }
}

fn waiting() -> Request {
    Options::default().waiting().unwrap()
}

fn trying() -> Request {
    Options::default().trying().unwrap()
}

fn polling(polling: Polling) -> Request {
    let options = Options {
        polling: Some(polling),
        ..Options::default()
    };
    options.waiting().unwrap()
}

#[test]
fn the_first_caller_asks_and_later_ones_wait_for_the_outcome() {
    let mut bench = Bench::new(&MUTEX);
    assert!(matches!(bench.arrive(&waiting()), Arrival::Attempt { first: true }));
    assert!(matches!(bench.arrive(&waiting()), Arrival::Queued(_, Call::Start)));
    assert!(bench.is_pausing());
    // A task that is not polled any more stops nobody.
    bench.now += 60_000;
    bench.asked();
}

#[test]
fn a_try_does_not_ask_while_this_process_holds_the_lock() {
    let mut bench = Bench::new(&MUTEX);
    bench.grant(&waiting());
    assert!(matches!(bench.arrive(&trying()), Arrival::Busy(Some(_))));
    // Until the hold is in doubt.
    bench.now += 15_000;
    assert!(matches!(bench.arrive(&trying()), Arrival::Attempt { first: false }));
}

#[test]
fn a_try_does_not_overtake_those_who_wait() {
    let mut bench = Bench::new(&FENCED_MUTEX);
    assert!(matches!(bench.arrive(&waiting()), Arrival::Attempt { .. }));
    bench.state.end_direct(true);
    bench.grant(&waiting());
    let waiter = bench.queued(&waiting());
    let holds = bench.state.take_holds(bench.now());
    assert_eq!(holds.len(), 1);
    bench
        .state
        .released(Closed::Freed { receivers: 0 }, &bench.settings.clone(), bench.now());
    assert!(Arc::ptr_eq(&bench.asked(), &waiter));
    bench.refuse(&waiter);
    assert!(matches!(bench.arrive(&trying()), Arrival::Busy(_)));
    bench.now += 200;
    assert!(matches!(bench.arrive(&trying()), Arrival::Attempt { first: false }));
}

#[test]
fn a_refusal_concerns_only_the_caller_who_asked() {
    let mut bench = Bench::new(&SEMAPHORE);
    assert!(matches!(bench.arrive(&waiting()), Arrival::Attempt { .. }));
    let (greedy, _) = bench.state.enqueue_first(&waiting().of(5), bench.now()).unwrap();
    let modest = bench.queued(&waiting());
    assert!(Arc::ptr_eq(&bench.asked(), &greedy));
    assert_eq!(bench.state.leave(&greedy), Call::Wake);
    bench.refuse(&greedy);
    assert_eq!(modest.attempts(), 0);
    assert!(
        Arc::ptr_eq(&bench.asked(), &modest),
        "nobody has asked for one permit yet"
    );
}

#[test]
fn the_last_attempt_of_one_caller_is_no_pause_for_the_next() {
    let mut bench = Bench::new(&SEMAPHORE);
    let once_more = polling(Polling::every(Duration::from_secs(30)).attempts(2));
    let (first, _) = bench.state.enqueue_first(&once_more, bench.now()).unwrap();
    let next = bench.queued(&waiting());
    assert!(Arc::ptr_eq(&bench.asked(), &first));
    bench.refuse(&first);
    assert!(
        matches!(&bench.state.ended[..], [(waiter, Error::AttemptsExhausted { attempts: 2, .. })] if Arc::ptr_eq(waiter, &first))
    );
    assert!(Arc::ptr_eq(&bench.asked(), &next));
}

#[test]
fn nobody_inherits_the_pause_of_a_caller_who_polls() {
    let mut bench = Bench::new(&MUTEX);
    let rarely = polling(Polling::every(Duration::from_secs(30)));
    let (first, _) = bench.state.enqueue_first(&rarely, bench.now()).unwrap();
    let next = bench.queued(&waiting());
    assert!(Arc::ptr_eq(&bench.asked(), &first));
    bench.refuse(&first);
    assert!(bench.is_pausing());
    bench.state.leave(&first);
    assert!(Arc::ptr_eq(&bench.asked(), &next));
}

#[test]
fn who_waits_for_the_same_goes_on_where_another_left() {
    let mut bench = Bench::new(&MUTEX);
    let (first, _) = bench.state.enqueue_first(&waiting(), bench.now()).unwrap();
    bench.queued(&waiting());
    bench.asked();
    bench.refuse(&first);
    bench.state.leave(&first);
    assert!(bench.is_pausing(), "short waits must not make many requests");
}

#[test]
fn a_new_caller_has_patience_of_its_own_in_an_outage() {
    let mut bench = Bench::new(&MUTEX);
    let silent = || StepError::possible(Cause::NoReply("answer", Duration::from_secs(2)));
    let (old, _) = bench.state.enqueue_first(&waiting(), bench.now()).unwrap();
    let fail = |bench: &mut Bench, waiter: &Arc<Waiter>| {
        let (began, settings) = (bench.now(), bench.settings.clone());
        bench.now += 2_000;
        bench
            .state
            .failed(&waiter.request, silent(), began, &settings, bench.now());
    };
    fail(&mut bench, &old);
    bench.now += 7_500;
    let new = bench.queued(&waiting());
    fail(&mut bench, &old);
    assert!(matches!(&bench.state.ended[..], [(waiter, Error::Unreachable { .. })] if Arc::ptr_eq(waiter, &old)));
    assert!(Arc::ptr_eq(&bench.state.ended[0].0, &old) && !Arc::ptr_eq(&old, &new));
    assert!(!bench.state.is_deserted());
}

#[test]
fn a_turn_that_is_not_picked_up_is_taken_back() {
    let mut bench = Bench::new(&MUTEX);
    let (waiter, _) = bench.state.enqueue_first(&waiting(), bench.now()).unwrap();
    bench.asked();
    let hold = bench.grant(&waiting());
    let settings = bench.settings.clone();
    let (next, token) = bench.state.hand_off(&hold, &settings, bench.now()).unwrap();
    assert!(Arc::ptr_eq(&next, &waiter) && token.get() == 7);
    assert!(bench.is_pausing());
    bench.now += 1_000;
    assert!(matches!(bench.next(), Next::TakeBack(late) if Arc::ptr_eq(&late, &waiter)));
    // Nobody waits, and the keeper may close.
    bench.state.take_holds(bench.now());
    assert!(matches!(bench.next(), Next::Stop(None)));
}

#[test]
fn a_hold_is_released_once() {
    let mut bench = Bench::new(&COUNTING_SEMAPHORE);
    let hold = bench.grant(&waiting());
    assert_eq!(bench.state.take_holds(bench.now()).len(), 1);
    assert_eq!(bench.state.give_up(&hold, true, bench.now()), None);
}

#[test]
fn what_a_waiter_gives_back_hides_no_release() {
    let mut bench = Bench::new(&WRITER);
    let settings = bench.settings.clone();
    for closed in [Closed::Freed { receivers: 1 }, Closed::NotThere] {
        bench.state.begin_release(bench.now());
        bench.state.released(closed, &settings, bench.now());
    }
    assert_eq!(bench.state.last_release(), Some(Closed::Freed { receivers: 1 }));
}
