//! The report of `close` names exactly the locks that closing has freed.

use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use lockkeeper::{Keeper, Lease};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{ms, secs, spawn};

/// Finishes a task as soon as it is woken, as another thread may before the waking one goes on.
#[derive(Default)]
struct EagerTask(Mutex<Option<BoxFuture<'static, ()>>>);

impl EagerTask {
    fn start(task: impl Future<Output = ()> + Send + 'static) {
        let mut task = task.boxed();
        let eager = Arc::new(Self::default());
        let waker = Waker::from(Arc::clone(&eager));
        assert!(task.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
        *eager.0.lock().unwrap() = Some(task);
    }
}

impl Wake for EagerTask {
    fn wake(self: Arc<Self>) {
        let task = self.0.lock().unwrap().take();
        if let Some(task) = task {
            task.now_or_never().expect("it is woken only by the loss");
        }
    }
}

#[test(paused)]
async fn it_names_all_locks_of_a_set_that_is_dropped_when_its_first_is_lost() {
    let keeper = Keeper::embedded();
    let guard = keeper.multi_lock(["a", "b", "c"]).lock().await.unwrap();
    EagerTask::start(async move { drop(guard.lost().await) });

    assert_eq!(keeper.close().await.freed, ["a", "b", "c"]);
}

#[test(paused)]
async fn it_omits_a_lock_that_is_left_to_expire_while_the_keeper_closes() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let lock = async |name| keeper.mutex(name).lease(Lease::fixed(secs(30))).lock().await.unwrap();
    let guards = [lock("a").await, lock("b").await];
    EagerTask::start(async move {
        drop(select_all(guards.iter().map(|guard| guard.lost().boxed())).await);
        // This fails for the lock that is already lost, and so releases it.
        let left = guards.map(|guard| guard.leave_to_expire().is_ok());
        assert_ne!(left[0], left[1]);
    });

    let freed = keeper.close().await.freed;

    assert_eq!(freed.len(), 1, "{freed:?}");
    other.mutex(&freed[0]).try_lock().await.unwrap().unlock().await.unwrap();
}

#[test(paused)]
async fn an_earlier_release_of_other_permits_does_not_count() {
    let keeper = Keeper::embedded();
    let semaphore = |name| keeper.semaphore(name).permits(2).lease(Lease::fixed(secs(30)));
    let guards = [
        semaphore("a").acquire().await.unwrap(),
        semaphore("b").acquire().await.unwrap(),
    ];
    for name in ["a", "b"] {
        semaphore(name).acquire().await.unwrap().unlock().await.unwrap();
    }
    EagerTask::start(async move {
        drop(select_all(guards.iter().map(|guard| guard.lost().boxed())).await);
        let left = guards.map(|guard| guard.leave_to_expire().is_ok());
        assert_ne!(left[0], left[1]);
    });

    let freed = keeper.close().await.freed;

    assert_eq!(freed.len(), 1, "{freed:?}");
}

/// Closing withdraws the waiter's entry, which is a release too.
#[test(paused, model = STORES)]
async fn it_omits_a_lock_that_was_unlocked_earlier_and_is_now_only_awaited(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let mutex = keeper.mutex("a");
    mutex.lock().await.unwrap().unlock().await.unwrap();
    let _held = fleet.keeper().mutex("a").lock().await.unwrap();
    let _waiter = spawn(async move { mutex.lock().await });
    sleep(secs(1)).await;
    link.set_latency(ms(20));

    assert_eq!(keeper.close().await.freed, [""; 0]);
}
