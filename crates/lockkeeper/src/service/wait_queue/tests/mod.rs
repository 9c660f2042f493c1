//! Tests of the state machine of the callers that wait for one name. Most replay a race in a few events.
//!
//! A new caller makes a *direct* attempt itself, is queued, or fails at once. The *dispatcher* is the task that makes
//! the attempts for the head of the queue. The tests play its part, and that of the server. They use the default
//! settings: a lease of 30 s, a waiter that fails after 10 s without a reply, and 1 s to pick up a guard.

mod exploration;

use std::assert_matches;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use futures_util::FutureExt;

use super::state::{Admission, DirectRole, DispatcherStep, QueueState};
use super::waiter::LocalWaiter;
use crate::backend::embedded::EmbeddedEngine;
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::{
    Audience, Busy, COUNTING_SEMAPHORE, Cause, FENCED_MUTEX, MUTEX, ObjectSpec, Released, SEMAPHORE, StepError, Target,
    Topic, WRITER,
};
use crate::error::{Error, LossReason};
use crate::object::options::Options;
use crate::service::attempt::{Attempt, Request};
use crate::service::executor::Executor;
use crate::service::hold::Hold;
use crate::service::hold_end::HoldEnd;
use crate::service::hold_users::Viewer;
use crate::service::retry::FailureStreak;
use crate::service::waiting::Polling;
use crate::service::{Core, Settings};

/// Supplies owner ids and metrics. No request is sent through it.
static CORE: LazyLock<Arc<Core>> = LazyLock::new(|| {
    Core::new(
        ProcessId::random(),
        Arc::new(EmbeddedEngine::new()),
        Executor::thread_or_panic(),
        Settings::default(),
    )
});

/// A queue state with a manual clock in milliseconds.
struct ClockedQueue {
    state: QueueState,
    target: Arc<Target>,
    settings: Settings,
    now: u64,
}

impl ClockedQueue {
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

    fn arrive(&mut self, request: &Request) -> Admission {
        self.state.arrive(request, self.now())
    }

    /// Adds a caller, which must be queued.
    fn queued(&mut self, request: &Request) -> Arc<LocalWaiter> {
        match self.arrive(request) {
            Admission::Queued(waiter) => waiter,
            other => panic!("{other:?}"),
        }
    }

    /// Adds a waiter to the empty queue, for which the dispatcher has made no attempt yet.
    fn first_waiter(&mut self, request: &Request) -> Arc<LocalWaiter> {
        let now = self.now();
        self.state.adopt(&LocalWaiter::new(request.clone(), 0, now), now)
    }

    fn next(&mut self) -> DispatcherStep {
        self.state.next(&self.settings, Moment::ZERO, self.now())
    }

    /// Asserts that the dispatcher's next step is an attempt, and returns its waiter.
    fn expect_attempt(&mut self) -> Arc<LocalWaiter> {
        match self.next() {
            DispatcherStep::Attempt(waiter, _) => waiter,
            other => panic!("{other:?}"),
        }
    }

    /// Reports a busy reply to the attempt for `waiter`, while the dispatcher is subscribed.
    fn find_busy(&mut self, waiter: &Arc<LocalWaiter>) {
        let channel = EmbeddedEngine::new();
        let subscription = crate::engine::Engine::subscribe(&channel, &self.target, &Topic::CHANGE);
        self.state.subscribed(Topic::CHANGE, subscription.channel());
        let seen = subscription.channel().seen(Audience::All);
        self.state
            .found_busy(waiter, Busy::until(None), Some(seen), &self.settings, self.now());
    }

    /// Reports that an attempt for `waiter` has had no reply for 2 s, and advances the clock by that time.
    fn time_out(&mut self, waiter: &Arc<LocalWaiter>) {
        let began = self.now();
        self.now += 2_000;
        let failures = FailureStreak::of(no_reply(), began);
        self.state.failed(waiter, failures, &self.settings, self.now());
    }

    /// Reports a grant with the one token 7.
    fn grant(&mut self, request: &Request) -> Arc<Hold> {
        self.grant_tokens(request, 7, 1)
    }

    fn grant_tokens(&mut self, request: &Request, first_token: u64, block: u32) -> Arc<Hold> {
        let attempt = Arc::new(Attempt::new(&CORE, &self.target, request, block));
        let grant = attempt.grant(self.now(), first_token, block);
        let hold = Arc::new(Hold::new(grant, Arc::clone(&CORE.meters)));
        assert!(self.state.install(&hold, self.now()).is_none());
        hold
    }

    fn is_pausing(&mut self) -> bool {
        matches!(self.next(), DispatcherStep::Pause(..))
    }
}

fn no_reply() -> StepError {
    StepError::possible(Cause::no_reply("reply", "host", Duration::from_secs(2)))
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
    let mut queue = ClockedQueue::new(&MUTEX);
    assert_matches!(queue.arrive(&waiting()), Admission::Direct(caller) if caller.role == DirectRole::Lead);
    assert_matches!(queue.arrive(&waiting()), Admission::Queued(_));
    assert!(queue.state.commands.start_dispatcher);
    assert!(queue.is_pausing());

    // A direct attempt that is no longer polled does not block the queue.
    queue.now += 60_000;
    queue.expect_attempt();
}

#[test]
fn a_try_does_not_ask_while_this_process_holds_the_lock() {
    let mut queue = ClockedQueue::new(&MUTEX);
    queue.grant(&waiting());
    assert_matches!(queue.arrive(&trying()), Admission::Busy(Some(_)));

    // After 15 s without a renewal, the hold is doubtful. The try then needs a request.
    queue.now += 15_000;
    assert_matches!(queue.arrive(&trying()), Admission::Direct(caller) if caller.role == DirectRole::Side);
}

#[test]
fn a_try_does_not_overtake_waiters() {
    let mut queue = ClockedQueue::new(&FENCED_MUTEX);
    let hold = queue.grant(&waiting());
    let waiter = queue.queued(&waiting());

    // The holder releases, and the dispatcher makes an attempt for the waiter.
    queue.state.release_hold(&hold, queue.now());
    queue.state.released(
        Some(Released::Freed { receivers: 0 }),
        &queue.settings.clone(),
        queue.now(),
    );
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &waiter));

    // The attempt finds the lock busy, so a try fails without a request.
    queue.find_busy(&waiter);
    assert_matches!(queue.arrive(&trying()), Admission::Busy(_));

    // That reply counts for only 100 ms (`recheck_plain`). A later try asks the server itself.
    queue.now += 200;
    assert_matches!(queue.arrive(&trying()), Admission::Direct(caller) if caller.role == DirectRole::Side);
}

#[test]
fn a_busy_reply_concerns_only_the_caller_who_asked() {
    let mut queue = ClockedQueue::new(&SEMAPHORE);
    let greedy = queue.first_waiter(&waiting().with_permits(5));
    let modest = queue.queued(&waiting());
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &greedy));
    assert!(!queue.state.commands.wake_dispatcher);

    // The greedy waiter leaves while its attempt is in flight.
    queue.state.leave(&greedy);
    assert!(queue.state.commands.wake_dispatcher);

    queue.find_busy(&greedy);
    assert!(
        Arc::ptr_eq(&queue.expect_attempt(), &modest),
        "no attempt for one permit was made yet"
    );
}

#[test]
fn the_last_attempt_of_one_caller_is_no_pause_for_the_next() {
    let mut queue = ClockedQueue::new(&SEMAPHORE);
    let once_more = polling(Polling::every(Duration::from_secs(30)).attempts(2));
    let first = queue.first_waiter(&once_more);
    let next = queue.queued(&waiting());
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &first));

    queue.state.begin_last_attempt(&first);
    queue.find_busy(&first);
    assert_matches!(&queue.state.commands.fail[..],
        [(waiter, Error::AttemptsExhausted { attempts: 2, .. })] if Arc::ptr_eq(waiter, &first));
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &next));
}

#[test]
fn the_pause_of_a_polling_waiter_is_not_inherited() {
    let mut queue = ClockedQueue::new(&MUTEX);
    let rarely = polling(Polling::every(Duration::from_secs(30)));
    let first = queue.first_waiter(&rarely);
    let next = queue.queued(&waiting());
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &first));

    queue.find_busy(&first);
    assert!(queue.is_pausing());

    queue.state.leave(&first);
    assert!(Arc::ptr_eq(&queue.expect_attempt(), &next));
}

#[test]
fn an_equal_waiter_resumes_the_pause_of_one_that_left() {
    let mut queue = ClockedQueue::new(&MUTEX);
    let first = queue.first_waiter(&waiting());
    queue.queued(&waiting());
    queue.expect_attempt();
    queue.find_busy(&first);

    queue.state.leave(&first);
    assert!(queue.is_pausing(), "short waits must not make many requests");
}

#[test]
fn an_outage_counts_from_the_arrival_of_each_waiter() {
    let mut queue = ClockedQueue::new(&MUTEX);
    let old = queue.first_waiter(&waiting());
    queue.time_out(&old);
    queue.now += 7_500;

    queue.queued(&waiting());
    queue.time_out(&old);

    // After 2 + 7.5 + 2 s, the old waiter has had no reply for more than 10 s. The new one has waited only 2 s.
    assert_matches!(&queue.state.commands.fail[..], [(waiter, Error::Unreachable { .. })] if Arc::ptr_eq(waiter, &old));
    assert!(queue.state.has_waiters());
}

#[test]
fn a_waiter_behind_an_unanswered_release_learns_the_name_and_the_server() {
    let mut queue = ClockedQueue::new(&MUTEX);
    queue.settings.servers = "host:6379".into();
    let hold = queue.grant(&waiting());
    queue.queued(&waiting());
    queue.state.release_hold(&hold, queue.now());

    queue.now += 60_000;
    assert!(queue.is_pausing());
    let (_, error) = &queue.state.commands.fail[0];
    assert_eq!(
        error.to_string(),
        "the server could not be reached while waiting for \"seat\": timed out after 60s with no reply from host:6379"
    );
}

/// What the server does for other callers while one request times out.
#[derive(Clone, Copy, PartialEq)]
enum Server {
    Silent,
    AnswersAnother,
}

#[test]
fn an_outage_counts_from_an_answer_to_others_in_the_middle_of_an_attempt() {
    use Server::{AnswersAnother, Silent};

    let mut queue = ClockedQueue::new(&MUTEX);
    let waiter = queue.first_waiter(&waiting());
    let mut last_answer = Moment::ZERO;

    // Reports one failed attempt, in which each request times out after 2 s.
    let mut fail_attempt = |queue: &mut ClockedQueue, requests: &[Server]| {
        let mut failures = None;
        for &server in requests {
            let sent = queue.now();
            queue.now += 2_000;
            if server == AnswersAnother {
                last_answer = queue.now();
            }
            let failure = FailureStreak::of(no_reply(), sent).beside_answer(last_answer);
            failures = Some(failure.after(failures));
        }
        queue
            .state
            .failed(&waiter, failures.unwrap(), &queue.settings, queue.now());
    };

    fail_attempt(&mut queue, &[Silent; 3]);
    assert!(queue.state.has_waiters(), "6 s of silence");

    fail_attempt(&mut queue, &[Silent, AnswersAnother, Silent]);
    assert!(queue.state.has_waiters(), "12 s, but only 2 s since the answer");

    fail_attempt(&mut queue, &[Silent; 3]);
    assert!(queue.state.has_waiters(), "8 s since the answer");

    fail_attempt(&mut queue, &[Silent]);
    assert!(!queue.state.has_waiters(), "10 s since the answer");
}

#[test]
fn a_guard_that_is_not_picked_up_is_taken_back() {
    let mut queue = ClockedQueue::new(&MUTEX);
    let waiter = queue.first_waiter(&waiting());
    queue.expect_attempt();

    let hold = queue.grant(&waiting());
    let settings = queue.settings.clone();
    let (next, token) = queue.state.hand_off(&hold, &settings, queue.now()).unwrap();
    assert!(Arc::ptr_eq(&next, &waiter));
    assert_eq!(token.get(), 7);
    assert!(queue.is_pausing());

    queue.now += 1_000;
    assert_matches!(queue.next(), DispatcherStep::TakeBack(late) if Arc::ptr_eq(&late, &waiter));

    // The queue is empty, so the keeper can close.
    queue.state.release_hold(&hold, queue.now());
    assert_matches!(queue.next(), DispatcherStep::Stop(None));
}

#[test]
fn a_hold_is_released_once() {
    let mut queue = ClockedQueue::new(&COUNTING_SEMAPHORE);
    let hold = queue.grant(&waiting());
    hold.interrupt(&HoldEnd::KeeperClosed, queue.now());
    assert_eq!(
        hold.mark_released(&HoldEnd::Released, queue.now()),
        Err(LossReason::KeeperClosed)
    );

    // Only the first caller gets to wait for the hold's users.
    hold.users.add_guard(crate::Token::new(1), None);
    assert!(hold.users.begin_wait(Viewer::View, Box::new(|| {})));
    assert!(!hold.users.begin_wait(Viewer::View, Box::new(|| {})));
}

/// A release frees the lock. A second one, which revokes a waiter's owner id, then finds nothing.
#[test]
fn revoking_a_waiter_does_not_hide_a_release() {
    let mut queue = ClockedQueue::new(&WRITER);
    let settings = queue.settings.clone();
    for reply in [Some(Released::Freed { receivers: 1 }), Some(Released::NotThere)] {
        queue.state.begin_release(queue.now());
        queue.state.released(reply, &settings, queue.now());
    }
    assert_eq!(queue.state.last_release, Some(super::ReleaseOutcome::Freed));
}

/// What is reported to the queue, in this order, before the dispatcher plans its next attempt.
#[derive(Default)]
struct Round {
    grants: u32,
    is_busy: bool,
    releases: u32,
    /// The followers that a semaphore must then plan.
    followers: usize,
}

/// Beside the head's attempt, a semaphore makes attempts for *followers*. It expects as many grants as it has just had
/// in a row, or as permits were just released, and one of those is for the head.
#[test]
fn only_a_semaphore_asks_for_as_many_waiters_as_were_just_granted_or_released() {
    let rounds = [
        Round {
            grants: 1,
            followers: 0,
            ..Round::default()
        },
        // That makes four grants in a row.
        Round {
            grants: 3,
            followers: 3,
            ..Round::default()
        },
        // A busy reply ends the row.
        Round {
            is_busy: true,
            followers: 0,
            ..Round::default()
        },
        Round {
            is_busy: true,
            releases: 3,
            followers: 2,
            ..Round::default()
        },
        // Releases count only once.
        Round {
            followers: 0,
            ..Round::default()
        },
        // Only five waiters come before the one that wants another number of permits.
        Round {
            grants: 9,
            followers: 5,
            ..Round::default()
        },
    ];
    let of_semaphore = rounds.each_ref().map(|round| round.followers);

    for (spec, expected) in [(&SEMAPHORE, of_semaphore), (&WRITER, [0; 6])] {
        let mut queue = ClockedQueue::new(spec);
        let head = queue.first_waiter(&waiting());
        let mut requests = vec![waiting(); 8];
        requests[5] = waiting().with_permits(2);
        for request in &requests {
            queue.queued(request);
        }

        let mut found = Vec::new();
        for round in &rounds {
            for _ in 0..round.grants {
                queue.grant(&waiting());
            }
            if round.is_busy {
                queue
                    .state
                    .found_busy(&head, Busy::until(None), None, &queue.settings, queue.now());
            }
            for _ in 0..round.releases {
                let freed = Some(Released::Freed { receivers: 0 });
                queue.state.released(freed, &queue.settings, queue.now());
            }

            let subscription = crate::engine::Engine::subscribe(&*CORE.engine, &queue.target, &Topic::CHANGE);
            queue.state.subscribed(Topic::CHANGE, subscription.channel());
            if let DispatcherStep::Attempt(_, plan) = queue.next() {
                found.push(plan.followers.len());
            }
        }

        assert_eq!(found, expected, "{spec}");
    }
}

/// A waiter that times out leaves in the same way as these, which are cancelled.
#[test]
async fn waiters_that_leave_share_one_flush_entry_and_start_no_task() {
    let engine = Arc::new(EmbeddedEngine::new());
    let executor = Executor::thread_or_panic();
    let core = Core::new(ProcessId::random(), engine, executor, Settings::default());
    let queue = core.queue(&MUTEX, Name::new("seat").unwrap());
    let request = waiting();
    let _guard = queue.acquire(&request).await.unwrap();

    // While the keeper's thread is blocked, the dispatcher cannot finish the withdrawal.
    let (_unblock, blocked) = mpsc::channel::<()>();
    core.executor.spawn(async move { _ = blocked.recv() });

    let leave = || assert!(queue.acquire(&request).now_or_never().is_none());
    // Each entry holds a reference to the flush.
    let entries = || Arc::strong_count(&core.flush) - 1;
    let tasks = || core.executor.handle().metrics().num_alive_tasks();

    leave();
    let before = tasks();
    for _ in 0..100 {
        leave();
    }
    assert_eq!(entries(), 1);
    assert!(tasks() <= before, "{} after {before}", tasks());
}
