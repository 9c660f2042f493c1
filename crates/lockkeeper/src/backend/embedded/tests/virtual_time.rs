//! Expiry and scheduled work, such as renewals, under a clock that is moved by hand.
//!
//! The embedded engine has no thread or timer. Each call first catches up: it runs all work that has become due, in
//! order, and each piece as of the time at which it was due.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use crate::backend::embedded::{EmbeddedEngine, ScheduledWork};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};
use crate::engine::{
    Acquire, Acquired, Busy, Engine, InFlightRequests, Inspect, MUTEX, NewTtl, Renew, RenewalKind, Renewed, Target,
};

fn target(name: &str) -> Arc<Target> {
    Arc::new(Target::new(&MUTEX, Name::new(name).unwrap()))
}

async fn try_acquire(engine: &EmbeddedEngine, target: &Arc<Target>, owner: &Owner, lease: Duration) -> Acquired {
    let step = Acquire::new(target, owner, u64::try_from(lease.as_millis()).unwrap());
    engine.perform_now(step).unwrap().reply
}

async fn is_free(engine: &EmbeddedEngine, target: &Arc<Target>) -> bool {
    let name = target.name.clone();
    engine.perform_now(Inspect::of(name)).unwrap().reply.holders.is_empty()
}

/// A hold that is renewed every period, with a lease of three periods. It records the time and result of each renewal.
#[derive(Debug)]
struct Renewing {
    target: Arc<Target>,
    owner: Owner,
    period: Duration,
    lease: Duration,
    due: Mutex<Option<Moment>>,
    renewals: Mutex<Vec<(Duration, Renewed)>>,
    began: Moment,
}

impl Renewing {
    async fn start(engine: &EmbeddedEngine, target: &Arc<Target>, period: Duration) -> Arc<Self> {
        let renewing = Arc::new(Self::of(engine, target, period).await);
        engine.enroll(Arc::downgrade(&(renewing.clone() as Arc<dyn ScheduledWork>)));
        renewing
    }

    /// Acquires the hold without enrolling it.
    async fn of(engine: &EmbeddedEngine, target: &Arc<Target>, period: Duration) -> Self {
        let owner = OwnerSource::new().next();
        let lease = period * 3;
        assert_matches!(
            try_acquire(engine, target, &owner, lease).await,
            Acquired::Granted { .. }
        );

        let began = Moment::of(&**engine.clock());
        Self {
            target: Arc::clone(target),
            owner,
            period,
            lease,
            due: Mutex::new(Some(began.plus(period))),
            renewals: Mutex::default(),
            began,
        }
    }

    fn stop(&self) {
        *self.due.lock().unwrap() = None;
    }

    fn renewals(&self) -> Vec<(Duration, Renewed)> {
        self.renewals.lock().unwrap().clone()
    }
}

impl ScheduledWork for Renewing {
    fn next_due(&self) -> Option<Moment> {
        *self.due.lock().unwrap()
    }

    fn run_due(&self, at: Moment, engine: &EmbeddedEngine) {
        let lease_ms = u64::try_from(self.lease.as_millis()).unwrap();
        let step = Renew {
            kind: RenewalKind::Scheduled,
            target: Arc::clone(&self.target),
            owner: self.owner.clone(),
            ttl: NewTtl::AtLeast(lease_ms),
            longest_ms: lease_ms,
            requests: Arc::new(InFlightRequests::new()),
        };

        let answer = engine.perform_at(at, step).unwrap();
        assert_eq!(answer.sent, at, "a due step belongs to its due moment");

        let renewed = answer.reply;
        self.renewals.lock().unwrap().push((at.since(self.began), renewed));
        *self.due.lock().unwrap() = (renewed == Renewed::Held).then(|| at.plus(self.period));
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test(paused)]
async fn time_moved_by_hand_ends_a_fixed_hold() {
    let engine = EmbeddedEngine::new();
    let target = target("a");
    let owners = OwnerSource::new();
    try_acquire(&engine, &target, &owners.next(), 10 * SECOND).await;

    tokio::time::advance(10 * SECOND - Duration::from_millis(1)).await;
    let busy = try_acquire(&engine, &target, &owners.next(), SECOND).await;
    assert_eq!(busy, Acquired::Busy(Busy::until(Some(1))));

    tokio::time::advance(Duration::from_millis(1)).await;
    let granted = try_acquire(&engine, &target, &owners.next(), SECOND).await;
    assert_matches!(granted, Acquired::Granted { .. });
}

#[test(paused)]
async fn time_moved_by_hand_keeps_a_renewed_hold_however_far_it_jumps() {
    let engine = EmbeddedEngine::new();
    let target = target("a");
    let renewing = Renewing::start(&engine, &target, 10 * SECOND).await;

    tokio::time::advance(3600 * SECOND).await;
    assert!(!is_free(&engine, &target).await);
    let renewals = renewing.renewals();
    assert_eq!(renewals.len(), 3600 / 10);
    assert_eq!(renewals.last(), Some(&(3600 * SECOND, Renewed::Held)));

    renewing.stop();
    tokio::time::advance(30 * SECOND - Duration::from_millis(1)).await;
    assert!(!is_free(&engine, &target).await);
    tokio::time::advance(Duration::from_millis(1)).await;
    assert!(is_free(&engine, &target).await, "its last renewal was 30 s ago");
}

#[test(paused)]
async fn a_renewal_due_before_an_expiry_counts_and_one_after_it_does_not() {
    let engine = EmbeddedEngine::new();
    let in_time = target("in time");
    let too_late = target("too late");
    let kept = Renewing::start(&engine, &in_time, 10 * SECOND).await;
    let lost = Renewing::start(&engine, &too_late, 10 * SECOND).await;

    // Both leases end at 30 s.
    *lost.due.lock().unwrap() = Some(lost.began.plus(31 * SECOND));
    *kept.due.lock().unwrap() = Some(kept.began.plus(29 * SECOND));

    tokio::time::advance(35 * SECOND).await;
    engine.run_due_work();
    assert_eq!(kept.renewals(), [(29 * SECOND, Renewed::Held)]);
    assert_eq!(lost.renewals(), [(31 * SECOND, Renewed::Gone)]);
}

#[test(paused)]
async fn scheduled_work_runs_in_due_order() {
    let engine = EmbeddedEngine::new();
    let order = Arc::new(Mutex::new(Vec::new()));

    #[derive(Debug)]
    struct Noting {
        period: Duration,
        due: Mutex<Moment>,
        order: Arc<Mutex<Vec<Moment>>>,
    }

    impl ScheduledWork for Noting {
        fn next_due(&self) -> Option<Moment> {
            Some(*self.due.lock().unwrap())
        }

        fn run_due(&self, at: Moment, _: &EmbeddedEngine) {
            self.order.lock().unwrap().push(at);
            *self.due.lock().unwrap() = at.plus(self.period);
        }
    }

    let now = Moment::of(&**engine.clock());
    let participants = [3, 5, 7].map(|period| {
        let participant = Arc::new(Noting {
            period: period * SECOND,
            due: Mutex::new(now.plus(period * SECOND)),
            order: Arc::clone(&order),
        });
        engine.enroll(Arc::downgrade(&(participant.clone() as Arc<dyn ScheduledWork>)));
        participant
    });

    tokio::time::advance(105 * SECOND).await;
    engine.run_due_work();
    let seen = order.lock().unwrap().clone();
    assert_eq!(seen.len(), 105 / 3 + 105 / 5 + 105 / 7);
    assert!(seen.is_sorted());

    drop(participants);
    tokio::time::advance(105 * SECOND).await;
    engine.run_due_work();
    assert_eq!(order.lock().unwrap().len(), seen.len(), "the dropped ones are gone");
}

#[test(paused)]
async fn what_becomes_due_earlier_is_not_overlooked() {
    let engine = EmbeddedEngine::new();
    let target = target("a");
    let renewing = Renewing::start(&engine, &target, 10 * SECOND).await;

    tokio::time::advance(SECOND).await;
    engine.run_due_work();
    assert_eq!(renewing.renewals(), []);

    let sooner = renewing.began.plus(2 * SECOND);
    *renewing.due.lock().unwrap() = Some(sooner);
    engine.expect(sooner);
    tokio::time::advance(SECOND).await;
    engine.run_due_work();
    assert_eq!(renewing.renewals(), [(2 * SECOND, Renewed::Held)]);
}

/// The engine remembers when the next work is due, and does not call `next_due` again before then.
#[test(paused)]
async fn nothing_due_means_nobody_is_asked() {
    #[derive(Debug)]
    struct Counting {
        asked: AtomicUsize,
        due: Mutex<Moment>,
    }

    impl ScheduledWork for Counting {
        fn next_due(&self) -> Option<Moment> {
            self.asked.fetch_add(1, Ordering::Relaxed);
            Some(*self.due.lock().unwrap())
        }

        fn run_due(&self, at: Moment, _: &EmbeddedEngine) {
            *self.due.lock().unwrap() = at.plus(3600 * SECOND);
        }
    }

    let engine = EmbeddedEngine::new();
    let counting = Arc::new(Counting {
        asked: AtomicUsize::new(0),
        due: Mutex::new(Moment::of(&**engine.clock()).plus(500 * SECOND)),
    });
    engine.enroll(Arc::downgrade(&(counting.clone() as Arc<dyn ScheduledWork>)));

    let mut asked = Vec::new();
    for _ in 0..1000 {
        tokio::time::advance(SECOND).await;
        engine.run_due_work();
        asked.push(counting.asked.load(Ordering::Relaxed));
    }

    // Two values remain: the count after the enrolment, and the count from 500 s on.
    asked.dedup();
    assert_eq!(asked.len(), 2, "the count rises only when the work is due: {asked:?}");
}

#[test(paused)]
async fn work_without_progress_blocks_no_other_work() {
    /// Work that stays due however often it runs. The engine skips it after a limited number of runs.
    #[derive(Debug)]
    struct Stuck {
        due: Moment,
        runs: AtomicUsize,
    }

    impl ScheduledWork for Stuck {
        fn next_due(&self) -> Option<Moment> {
            Some(self.due)
        }

        fn run_due(&self, _: Moment, engine: &EmbeddedEngine) {
            // A re-entrant call neither recurses nor waits.
            assert_eq!(engine.run_due_work(), self.due);
            self.runs.fetch_add(1, Ordering::Relaxed);
        }
    }

    let began = std::time::Instant::now();
    let engine = EmbeddedEngine::new();
    let target = target("a");
    let stuck = Arc::new(Stuck {
        due: Moment::of(&**engine.clock()),
        runs: AtomicUsize::new(0),
    });
    engine.enroll(Arc::downgrade(&(stuck.clone() as Arc<dyn ScheduledWork>)));
    let renewing = Renewing::start(&engine, &target, 10 * SECOND).await;

    tokio::time::advance(60 * SECOND).await;
    engine.run_due_work();

    // The bound is generous. If each re-entrant call waited, the test would take far longer.
    assert_in_time!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
    assert_eq!(renewing.renewals().len(), 60 / 10);
    assert!(stuck.runs.load(Ordering::Relaxed) >= 1);
}

#[test(paused)]
async fn much_at_one_moment_may_be_done_in_parts() {
    #[derive(Debug)]
    struct InParts {
        due: Moment,
        left: AtomicUsize,
    }

    impl ScheduledWork for InParts {
        fn next_due(&self) -> Option<Moment> {
            (self.left.load(Ordering::Relaxed) > 0).then_some(self.due)
        }

        fn run_due(&self, at: Moment, _: &EmbeddedEngine) {
            assert_eq!(at, self.due);
            self.left.fetch_sub(1, Ordering::Relaxed);
        }
    }

    let engine = EmbeddedEngine::new();
    let in_parts = Arc::new(InParts {
        due: Moment::of(&**engine.clock()).plus(SECOND),
        left: AtomicUsize::new(1000),
    });
    engine.enroll(Arc::downgrade(&(in_parts.clone() as Arc<dyn ScheduledWork>)));

    tokio::time::advance(SECOND).await;
    engine.run_due_work();
    assert_eq!(in_parts.left.load(Ordering::Relaxed), 0);
}

#[test(paused)]
async fn a_jump_of_a_month_is_quick_and_exact() {
    let engine = EmbeddedEngine::new();
    let target = target("a");
    let renewing = Renewing::start(&engine, &target, 10 * SECOND).await;
    tokio::time::advance(30 * 24 * 3600 * SECOND).await;
    assert!(!is_free(&engine, &target).await);
    assert_eq!(renewing.renewals().len(), 30 * 24 * 3600 / 10);
}

/// Renewals whose run can be blocked.
///
/// Each run reports on `started`, and then waits for `resume`. Once the receiver of `started` is dropped, runs no
/// longer wait.
#[derive(Debug)]
struct BlockedRenewal {
    renewing: Arc<Renewing>,
    started: mpsc::Sender<()>,
    resume: Mutex<mpsc::Receiver<()>>,
}

impl ScheduledWork for BlockedRenewal {
    fn next_due(&self) -> Option<Moment> {
        self.renewing.next_due()
    }

    fn run_due(&self, at: Moment, engine: &EmbeddedEngine) {
        if self.started.send(()).is_ok() {
            self.resume.lock().unwrap().recv().ok();
        }
        self.renewing.run_due(at, engine);
    }
}

/// The clock jumps to 60 s, and one thread catches up but blocks in the renewal that was due at 10 s. A step on another
/// thread must not run as of 60 s meanwhile, because the hold's lease of 30 s would look expired.
#[test(paused)]
async fn a_step_never_overtakes_due_work_on_another_thread() {
    let engine = Arc::new(EmbeddedEngine::new());
    let target = target("a");
    let renewing = Arc::new(Renewing::of(&engine, &target, 10 * SECOND).await);

    let (report_start, renewal_started) = mpsc::channel();
    let (resume_renewal, resume) = mpsc::channel();
    let blocked: Arc<dyn ScheduledWork> = Arc::new(BlockedRenewal {
        renewing: Arc::clone(&renewing),
        started: report_start,
        resume: Mutex::new(resume),
    });
    engine.enroll(Arc::downgrade(&blocked));

    // Returns the time as of which the inspection ran, and the number of holders.
    let inspect = |engine: &EmbeddedEngine| {
        let name = target.name.clone();
        let answer = engine.perform_now(Inspect::of(name)).unwrap();
        (answer.sent.since(renewing.began), answer.reply.holders.len())
    };

    tokio::time::advance(60 * SECOND).await;
    std::thread::scope(|scope| {
        // The first renewal blocks. Dropping the receiver lets the later ones run through.
        let catching_up = scope.spawn(|| engine.run_due_work());
        renewal_started.recv().unwrap();
        drop(renewal_started);

        // This step waits `MAX_ADVANCE_WAIT` of real time for that thread, and then runs as of the blocked renewal.
        let while_blocked = inspect(&engine);

        // This step races with the remaining renewals, so it may run as of any of them.
        let racing = scope.spawn(|| inspect(&engine));
        resume_renewal.send(()).unwrap();
        catching_up.join().unwrap();

        assert_eq!(while_blocked, (10 * SECOND, 1));
        let (moment, holders) = racing.join().unwrap();
        assert_eq!(holders, 1, "{moment:?}");
        assert!(moment >= 10 * SECOND, "{moment:?}");
    });

    assert_eq!(inspect(&engine), (60 * SECOND, 1));
    assert_eq!(renewing.renewals().len(), 60 / 10);
}
