//! Different lock kinds and wait strategies on one name exclude each other, and none starves.

use std::pin::Pin;
use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, Mutex, Polling};
use lockkeeper_testkit::{real_time, wait_until};
use redis::cmd;
use tokio::task::JoinSet;

use crate::fixture::{Bed, SOON, soon};

const NAME: &str = "shared";

type Locked<'a> = Pin<Box<dyn Future<Output = Result<Box<dyn Send>, Error>> + Send + 'a>>;

/// One kind of lock on the name.
type Kind = (&'static str, for<'a> fn(&'a Keeper) -> Locked<'a>);

macro_rules! kinds {
    ($($name:literal: |$keeper:ident| $lock:expr;)+) => {
        [$((
            $name,
            |$keeper| Box::pin(async move { $lock.await.map(|guard| Box::new(guard) as Box<dyn Send>) }),
        )),+]
    };
}

const KINDS: [Kind; 5] = kinds! {
    "mutex": |keeper| keeper.mutex(NAME).lock();
    "fair mutex": |keeper| keeper.fair_mutex(NAME).lock();
    "fenced mutex": |keeper| keeper.fenced_mutex(NAME).lock();
    "several names": |keeper| keeper.multi_mutex([NAME, "another"]).lock();
    "polling mutex": |keeper| keeper.spin_mutex(NAME).lock();
};

/// Whatever kind holds the lock, its release wakes a waiter of any other kind.
#[test(wire, multi_thread)]
async fn a_release_wakes_waiters_of_every_kind() {
    let bed = Bed::new(Layout::Redisson);
    let holder = bed.direct().await;
    for (held, lock) in KINDS {
        for (wanted, wait) in KINDS {
            let waiter = bed.behind_proxy().await;
            let guard = soon(held, lock(&holder)).await.unwrap();
            bed.proxy().clear_log();
            let waiting = tokio::spawn(async move {
                let guard = wait(&waiter).await.unwrap();
                (guard, waiter, Instant::now())
            });
            // The waiter retries once its subscription is confirmed, and then sleeps.
            let checks = || {
                let log = bed.proxy().log();
                let scripts = log.iter().filter(|request| request.command == "EVALSHA");
                scripts.filter(|request| request.contains(NAME)).count()
            };
            wait_until("two refused attempts", SOON, async || checks() >= 2).await;
            real_time::sleep(Duration::from_millis(20)).await;
            let freed = Instant::now();
            drop(guard);
            let (guard, _waiter, got) = soon(wanted, waiting).await.unwrap();
            let took = got.saturating_duration_since(freed);
            assert!(took < Duration::from_secs(1), "{wanted} behind {held}: {took:?}");
            drop(guard);
        }
    }
}

/// Keepers that hold the lock for 20 ms each in turn, until the set is dropped.
async fn crowd(bed: &Bed, processes: usize) -> JoinSet<()> {
    let mut crowd = JoinSet::new();
    for _ in 0..processes {
        let keeper = bed.direct().await;
        let mutex = bed.mutex(&keeper, NAME);
        crowd.spawn(async move {
            let _keeper = keeper;
            loop {
                let guard = mutex.lock().await.unwrap();
                real_time::sleep(Duration::from_millis(20)).await;
                guard.unlock().await.unwrap();
            }
        });
    }
    crowd
}

/// A polling waiter gets the lock although the queue is never empty.
#[test(wire, multi_thread)]
async fn a_waiter_that_polls_has_its_turns_beside_a_queue() {
    let bed = Bed::new(Layout::Redisson);
    let _crowd = crowd(&bed, 5).await;
    let keeper = bed.direct().await;
    let every = Polling::every(Duration::from_millis(40));
    for (way, mutex) in [
        ("a spin mutex", keeper.spin_mutex(NAME)),
        ("a mutex that polls", keeper.mutex(NAME).polling(every)),
    ] {
        for _ in 0..5 {
            soon(way, mutex.lock()).await.unwrap().unlock().await.unwrap();
        }
    }
    let mutex = keeper.mutex(NAME);
    let trying = async {
        for _ in 0..5 {
            while mutex.try_lock().await.is_err() {
                real_time::sleep(Duration::from_millis(10)).await;
            }
        }
    };
    soon("five turns by trying", trying).await;
}

/// Without yields the lock would hardly ever be free, because each release wakes a waiter.
#[test(wire, multi_thread)]
async fn a_foreign_poller_gets_its_turn_and_may_release_in_silence() {
    let bed = Bed::new(Layout::Plain);
    let _crowd = crowd(&bed, 4).await;
    let set_nx = async || -> bool { bed.ask(cmd("SET").arg(&[NAME, "foreign", "NX", "PX", "60000"])).await };
    for _ in 0..3 {
        bed.somebody_listens(NAME).await;
        wait_until("a waiter's hold", SOON, async || bed.is_locked(NAME).await).await;
        wait_until("a yield", SOON * 3, set_nx).await;
        let () = bed.ask(cmd("DEL").arg(NAME)).await;
    }
}

/// In virtual time no time passes between a release and the next acquire, so only a yield lets a poller in.
#[test(paused)]
async fn pollers_get_their_turns_however_long_the_holds_are() {
    // Processes, their tasks, and whether those poll too.
    let crowds = [(1, 1, false), (1, 3, false), (1, 3, true), (4, 1, false), (4, 2, true)];
    for layout in [Layout::Redisson, Layout::Plain] {
        for (processes, tasks, polls) in crowds {
            for hold in [3, 70, 2_000].map(Duration::from_millis) {
                let keeper = Keeper::embedded();
                let mut crowd = JoinSet::new();
                for peer in (0..processes).map(|_| keeper.embedded_peer().unwrap()) {
                    let mutex = if polls { peer.spin_mutex(NAME) } else { peer.mutex(NAME) };
                    for mutex in vec![mutex.layout(layout); tasks] {
                        crowd.spawn(hold_again_and_again(mutex, hold));
                    }
                }
                let spinning = keeper.spin_mutex(NAME).layout(layout);
                for _ in 0..3 {
                    tokio::time::sleep(hold * 2).await;
                    let turn = spinning.clone().wait(Duration::from_secs(40) + hold * 200).lock().await;
                    assert!(
                        turn.is_ok(),
                        "{layout:?} {processes} {tasks} {polls} {hold:?}: {turn:?}"
                    );
                }
            }
        }
    }
}

async fn hold_again_and_again(mutex: Mutex, hold: Duration) {
    for _ in 0..100_000 {
        let guard = mutex.lock().await.unwrap();
        tokio::time::sleep(hold).await;
        guard.unlock().await.unwrap();
    }
}
