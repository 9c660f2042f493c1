//! Tests running work under a lock: work that continues after its caller is cancelled, and which result the call
//! returns when the work fails or the lock is lost.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::{Error, HoldState, HoldView, Keeper, Lease, LossReason};
use tokio::time::{sleep, timeout};

use crate::fixture::{hourly, spawn};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// Works for longer than the default lease.
fn slow<T>(_held: T) -> BoxFuture<'static, Result<(), Error>> {
    sleep(MINUTE).map(Ok).boxed()
}

async fn is_held(keeper: &Keeper, name: &str) -> bool {
    keeper.inspect(name).await.unwrap().is_held()
}

#[test(paused)]
async fn every_object_stays_held_until_the_work_of_a_cancelled_caller_ends() {
    let keeper = Keeper::embedded();
    keeper.semaphore("e").try_set_permits(1).await.unwrap();

    let callers = [
        async { keeper.mutex("a").carry(slow).await }.boxed(),
        async { keeper.multi_lock(["b"]).carry(slow).await }.boxed(),
        async { keeper.rwlock("c").carry_read(slow).await }.boxed(),
        async { keeper.rwlock("d").carry_write(slow).await }.boxed(),
        async { keeper.semaphore("e").carry(slow).await }.boxed(),
        async { keeper.election("f").campaign().await?.carry(slow).await }.boxed(),
        async { hourly(&keeper, "g").carry(slow).await.map(drop) }.boxed(),
    ];

    for (caller, name) in callers.into_iter().zip(["a", "b", "c", "d", "e", "f", "g"]) {
        // The caller is cancelled after a second, and its work lasts for a minute.
        timeout(SECOND, caller).await.unwrap_err();

        // One second before the work ends, the object is still held. One second after its end, it is free.
        sleep(58 * SECOND).await;
        assert!(is_held(&keeper, name).await, "{name}");
        assert_eq!(keeper.stats().carried, 1);

        sleep(2 * SECOND).await;
        assert_eq!(keeper.stats().carried, 0);
        assert!(!is_held(&keeper, name).await, "{name}");
    }

    assert_eq!(keeper.stats().lost, 0);
}

#[test(paused)]
async fn work_never_starts_without_the_lock() {
    fn never<T>(_held: T) -> BoxFuture<'static, Result<(), Error>> {
        panic!("the work started")
    }

    let keeper = Keeper::embedded();
    let guard = keeper.mutex("a").lock().await.unwrap();

    timeout(SECOND, keeper.mutex("a").carry(never)).await.unwrap_err();
    assert_eq!(keeper.stats().waiting, 0);

    let error = keeper.mutex("a").max_wait(SECOND).carry(never).await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    assert!(!error.is_lost(), "{error}");
    hourly(&keeper, "a").max_wait(SECOND).carry(never).await.unwrap_err();

    keeper.close().await;
    assert_matches!(guard.carry(never).await, Err(Error::Closed));
}

#[test(paused)]
async fn a_loss_cancels_the_work() {
    let mutex = Keeper::embedded().mutex("a").lease(Lease::fixed(SECOND));
    let error = timeout(SECOND, mutex.carry(slow)).await.unwrap().unwrap_err();
    assert!(error.is_lost());
    assert_eq!(error.to_string(), "the hold on \"a\" was lost: its deadline passed");

    assert_eq!(mutex.run(slow).await.unwrap_err().to_string(), error.to_string());
}

#[test]
async fn a_loss_that_only_the_release_detects_replaces_a_value_but_not_an_error() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("a");

    // Work that forces its own lock open, and then returns `result`.
    let forced = |result: Result<u8, Error>| {
        let keeper = keeper.clone();
        move |_| async move { keeper.force_unlock("a").await.and(result) }
    };
    let gone = LossReason::GoneOnServer;

    assert_lost!(mutex.carry(forced(Ok(1))).await, gone);
    let carried = mutex.carry(forced(Err(Error::Closed))).await;
    assert_matches!(carried, Err(Error::Closed));

    let ran = mutex.run(forced(Err(Error::Closed))).await;
    assert_matches!(ran, Err(Error::Closed));
    assert_lost!(mutex.run(forced(Ok(1))).await, gone);
}

#[test]
async fn a_panic_releases_the_lock_and_reaches_the_caller() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("a");
    let caller = async move { mutex.carry::<(), Error, _>(|_| async { panic!("in the work") }).await };

    let panic = spawn(caller).await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"in the work"));

    assert!(!is_held(&keeper, "a").await);
    assert_eq!(keeper.stats().carried, 0);
}

#[test]
fn a_runtime_that_ends_drops_the_work_before_the_guard() {
    /// Reports the state of the hold at the moment when the work is dropped.
    struct Witness {
        hold: HoldView,
        sender: std::sync::mpsc::Sender<HoldState>,
    }

    impl Drop for Witness {
        fn drop(&mut self) {
            self.sender.send(self.hold.state()).unwrap();
        }
    }

    let keeper = Keeper::embedded();
    let (sender, states) = std::sync::mpsc::channel();
    let mutex = keeper.mutex("a");

    let (started, has_started) = tokio::sync::oneshot::channel();
    let mut caller = Box::pin(mutex.carry::<(), Error, _>(|hold| async {
        let _witness = Witness { hold, sender };
        started.send(()).unwrap();
        pending().await
    }));

    // The runtime ends as soon as the work has started.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(futures_util::future::select(&mut caller, has_started).map(drop));
    drop(runtime);

    assert_eq!(states.try_recv(), Ok(HoldState::Held));
    assert!(keeper.block_on(caller).unwrap_err().is_lost());
    assert_eq!(keeper.stats().held, 0);
}

#[test]
fn work_stays_off_the_thread_that_renews() {
    let keeper = Keeper::embedded();
    let thread = keeper.block_on(keeper.mutex("a").carry(|_| async {
        sleep(Duration::from_millis(1)).await;
        Ok::<_, Error>(std::thread::current())
    }));

    assert_ne!(thread.unwrap().name(), Some("lockkeeper"));
}
