//! The blocking API behaves like the async API. A separate runtime sets up the stage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Lease, Mutex, Unlocked};

use super::Stage;
use super::Stages;
use super::capability::Capability;

const STAGES: Stages = Stages::BOTH_LAYOUTS;

/// Two keepers on one engine, created outside a runtime.
pub(crate) struct Pair {
    pub(super) first: Keeper,
    pub(super) second: Keeper,
    pub(super) stage: Stage,
}

impl Pair {
    pub(super) fn on(stage: Stage) -> Self {
        let [first, second] = match stage.url() {
            Some(url) => [url; 2].map(|url| Keeper::blocking_connect(url).unwrap()),
            None => {
                let first = Keeper::embedded();
                let second = first.embedded_peer().unwrap();
                [first, second]
            }
        };
        Self { first, second, stage }
    }

    fn two(&self, name: &str) -> (Mutex, Mutex) {
        (
            self.first.mutex(name).layout(self.stage.layout()),
            self.second.mutex(name).layout(self.stage.layout()),
        )
    }
}

#[test(on = STAGES)]
fn locks_and_excludes(pair: &Pair) {
    let (first, second) = pair.two("a");
    let guard = first.blocking_lock().unwrap();
    assert!(matches!(second.blocking_try_lock(), Err(Error::Busy { .. })));
    let token = guard.token();
    assert_eq!(guard.unlock(), Ok(Unlocked::Freed));
    let guard = second.blocking_try_lock().unwrap();
    assert!(guard.token() > token);
    drop(guard);
    drop(first.blocking_lock().unwrap());
}

#[test(on = STAGES)]
fn a_thread_reenters(pair: &Pair) {
    let (first, second) = pair.two("again");
    let outer = first.blocking_lock().unwrap();
    let inner = first.blocking_lock().unwrap();
    let innermost = first.blocking_try_lock().unwrap();
    assert_eq!(outer.token(), innermost.token());
    thread::scope(|scope| {
        let elsewhere = scope.spawn(|| first.blocking_try_lock().map(drop));
        assert!(
            matches!(elsewhere.join().unwrap(), Err(Error::Busy { .. })),
            "another thread is another caller"
        );
    });
    assert_eq!(outer.unlock(), Ok(Unlocked::StillHeld));
    drop(inner);
    assert!(matches!(second.blocking_try_lock(), Err(Error::Busy { .. })));
    assert_eq!(innermost.unlock(), Ok(Unlocked::Freed));
    drop(second.blocking_try_lock().unwrap());
}

#[test(on = STAGES)]
fn threads_lose_no_update(pair: &Pair) {
    let counter = Arc::new(AtomicU64::new(0));
    thread::scope(|scope| {
        for number in 0..6 {
            let (first, second) = pair.two("counter");
            let mutex = if number % 2 == 0 { first } else { second };
            let counter = Arc::clone(&counter);
            scope.spawn(move || {
                for _ in 0..20 {
                    let guard = mutex.blocking_lock().unwrap();
                    let seen = counter.load(Ordering::Relaxed);
                    thread::yield_now();
                    counter.store(seen + 1, Ordering::Relaxed);
                    drop(guard);
                }
            });
        }
    });
    assert_eq!(counter.load(Ordering::Relaxed), 120);
}

#[test(on = STAGES)]
fn a_wait_ends_on_time(pair: &Pair) {
    let (first, second) = pair.two("on-time");
    let _guard = first.blocking_lock().unwrap();
    let started = Instant::now();
    let refused = second.wait(pair.stage.ms(300)).blocking_lock();
    assert!(matches!(refused, Err(Error::TimedOut { .. })), "{refused:?}");
    assert!(started.elapsed() >= pair.stage.ms(300) && started.elapsed() < pair.stage.ms(900));
}

#[test(on = STAGES)]
fn a_movable_guard_ends_in_another_thread(pair: &Pair) {
    let (first, second) = pair.two("moved");
    let guard = first.blocking_lock().unwrap().into_async();
    assert!(
        matches!(first.blocking_try_lock(), Err(Error::Busy { .. })),
        "no re-entry any more"
    );
    let keeper = pair.first.clone();
    let unlocked = thread::spawn(move || keeper.block_on(guard.unlock()));
    assert_eq!(unlocked.join().unwrap(), Ok(Unlocked::Freed));
    let guard = second.blocking_lock().unwrap().into_async();
    thread::spawn(move || drop(guard)).join().unwrap();
    drop(first.blocking_lock().unwrap());
}

#[test(on = STAGES)]
fn a_fixed_lease_ends(pair: &Pair) {
    let (first, second) = pair.two("fixed");
    let guard = first.lease(Lease::fixed(pair.stage.ms(300))).blocking_lock().unwrap();
    let next = second.wait(Duration::from_secs(5)).blocking_lock().unwrap();
    assert!(next.token() > guard.token());
    assert!(matches!(guard.extend(Duration::from_secs(1)), Err(Error::Lost(_))));
    assert!(matches!(guard.unlock(), Err(Error::Lost(_))));
    assert_eq!(next.unlock(), Ok(Unlocked::Freed));
}

#[test(on = STAGES)]
fn closing_frees(pair: &Pair) {
    let (first, second) = pair.two("closed");
    let guard = first.blocking_lock().unwrap();
    let report = pair.first.blocking_close(Duration::from_secs(5)).unwrap();
    assert_eq!(report.freed, ["closed"]);
    drop(second.blocking_try_lock().unwrap());
    drop(guard);
    assert!(matches!(first.blocking_lock(), Err(Error::Closed)));
}

#[test(on = STAGES.needing(&[Capability::OtherObjects]))]
fn other_objects_are_used_by_block_on(pair: &Pair) {
    let keeper = pair.first.clone();
    let permits = keeper.semaphore("permits");
    assert_eq!(keeper.block_on(permits.try_set_permits(1)), Ok(true));
    let permit = keeper.block_on(permits.acquire()).unwrap();
    let (other, waits) = (pair.second.clone(), pair.second.semaphore("permits"));
    let waiting = thread::spawn(move || other.block_on(waits.acquire()).map(drop));
    thread::sleep(Duration::from_millis(20));
    assert!(!waiting.is_finished());
    assert_eq!(keeper.block_on(permit.unlock()), Ok(Unlocked::Freed));
    assert_eq!(waiting.join().unwrap(), Ok(()));

    // The caller's own error type passes through.
    let found: Result<(), Box<dyn std::error::Error>> = keeper.block_on(async { Err("no such order".into()) });
    assert_eq!(found.unwrap_err().to_string(), "no such order");
}
