//! Guards and calls on unusual threads, and at the end of their runtime.

use std::cell::RefCell;
use std::time::Duration;

use lockkeeper::{Keeper, Layout, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{RedisServer, assert_invalid};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::fixture::{LONG_TIMEOUT, ProxiedRedis, SOON, soon, spawn};

/// Asserts an acquire within half of the default lease, which proves a release.
async fn assert_free_soon(other: &Mutex, what: &str) {
    let guard = soon(what, other.lock()).await;
    guard.expect(what).unlock().await.unwrap();
}

/// From redisson/redisson#4467.
#[test(multi_thread, wire)]
async fn a_guard_is_given_up_in_another_thread() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.direct().await;
    let other = redis.direct().await;
    let mutex = redis.mutex(&keeper, "moved");
    let other = redis.mutex(&other, "moved");

    // Unlocked on a runtime of its own in another thread.
    let guard = mutex.lock().await.unwrap();
    let unlocked = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(guard.unlock())
    });
    let unlocked = tokio::task::spawn_blocking(move || unlocked.join().unwrap())
        .await
        .unwrap();
    assert_eq!(unlocked.unwrap(), Unlocked::Freed);
    drop(soon("the lock unlocked elsewhere", other.lock()).await.unwrap());

    // Dropped in a plain thread.
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    std::thread::spawn(move || drop(guard)).join().unwrap();
    drop(soon("the lock dropped elsewhere", other.lock()).await.unwrap());

    // Acquired by one task, extended and released by another.
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    let unlocked = spawn(async move {
        guard.extend(Duration::from_secs(40)).await.unwrap();
        guard.unlock().await
    });
    assert_eq!(
        soon("the other task", unlocked).await.unwrap().unwrap(),
        Unlocked::Freed
    );
}

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

type End = fn(Runtime);

/// The ways to end a runtime while one of its tasks holds the lock.
fn ends_of_runtimes() -> [(&'static str, End); 3] {
    [
        ("dropped", |runtime| drop(runtime)),
        ("shut down in the background", Runtime::shutdown_background),
        ("shut down with a timeout", |runtime| {
            // A shutdown that hangs until this timeout meets the watchdog.
            runtime.shutdown_timeout(LONG_TIMEOUT * 2);
        }),
    ]
}

/// From hexcowboy/rslock#30.
#[test(wire)]
fn the_end_of_a_runtime_frees_without_panic_or_hang() {
    let server = RedisServer::start();
    let other = Keeper::blocking_connect(&server.url()).unwrap();
    let other = other.mutex("runtime").max_wait(SOON);

    for (how, end) in ends_of_runtimes() {
        let ending = runtime();
        let guard_of_task = ending.block_on(hold_in_a_task(&server.url()));

        end(ending);
        let guard = other.blocking_lock().expect(how);
        assert_eq!(guard.unlock().unwrap(), Unlocked::Freed, "{how}");
        drop(guard_of_task);
    }
}

async fn hold_in_a_task(url: &str) -> tokio::task::JoinHandle<()> {
    let mutex = Keeper::connect(url).await.unwrap().mutex("runtime");
    let (holds, is_held) = oneshot::channel();
    let task = spawn(async move {
        let _guard = mutex.lock().await.unwrap();
        holds.send(()).unwrap();
        std::future::pending::<()>().await;
    });
    is_held.await.unwrap();
    task
}

/// From hexcowboy/rslock#30.
#[test]
fn the_end_of_a_runtime_frees_the_embedded_lock() {
    for (how, end) in ends_of_runtimes() {
        let ending = runtime();
        let keeper = ending.block_on(async { Keeper::embedded() });
        let guard = ending.block_on(keeper.mutex("runtime").lock()).unwrap();

        end(ending);
        // The guard outlives the runtime that its keeper was made in.
        drop(guard);

        let after = runtime();
        let again = after.block_on(keeper.mutex("runtime").try_lock());
        assert!(again.is_ok(), "{how}: {again:?}");
    }
}

thread_local! {
    static OF_THIS_THREAD: RefCell<Option<MutexGuard>> = const { RefCell::new(None) };
}

static OF_THE_PROCESS: std::sync::Mutex<Option<MutexGuard>> = std::sync::Mutex::new(None);

#[test(multi_thread, wire)]
async fn a_guard_may_be_dropped_in_any_thread() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let redis_keeper = redis.direct().await;
    let redis_peer = redis.direct().await;
    let embedded = Keeper::embedded();
    let embedded_peer = embedded.embedded_peer().unwrap();

    for (keeper, peer) in [(redis_keeper, redis_peer), (embedded, embedded_peer)] {
        let mutex = redis.mutex(&keeper, "thread");
        let other = redis.mutex(&peer, "thread");
        let taken = async || soon("the lock", mutex.lock()).await.unwrap();

        let guard = taken().await;
        std::thread::spawn(move || drop(guard)).join().unwrap();
        assert_free_soon(&other, "dropped in a plain thread").await;

        let guard = taken().await;
        tokio::task::spawn_blocking(move || drop(guard)).await.unwrap();
        assert_free_soon(&other, "dropped in a blocking task").await;

        let guard = taken().await;
        let panicked = std::thread::spawn(move || {
            let _guard = guard;
            panic!("on purpose: a thread that holds a lock panics");
        });
        assert!(panicked.join().is_err());
        assert_free_soon(&other, "dropped by a panic").await;

        let guard = taken().await;
        std::thread::spawn(move || OF_THIS_THREAD.set(Some(guard)))
            .join()
            .unwrap();
        assert_free_soon(&other, "dropped with its thread").await;

        let guard = taken().await;
        *OF_THE_PROCESS.lock().unwrap() = Some(guard);
        std::thread::spawn(|| *OF_THE_PROCESS.lock().unwrap() = None)
            .join()
            .unwrap();
        assert_free_soon(&other, "dropped out of a static").await;

        let guard = taken().await;
        let elsewhere = std::thread::spawn(move || {
            let other_runtime = Builder::new_current_thread().enable_all().build().unwrap();
            other_runtime.block_on(async move { drop(guard) });
            other_runtime.shutdown_background();
        });
        elsewhere.join().unwrap();
        assert_free_soon(&other, "dropped in a runtime that ends").await;

        // The guard may outlive its keeper.
        let guard = taken().await;
        drop((mutex, keeper));
        std::thread::spawn(move || drop(guard)).join().unwrap();
        assert_free_soon(&other, "dropped after its keeper").await;
    }

    redis.wait_until_empty().await;
}

#[test(multi_thread, wire)]
async fn blocking_calls_in_async_code_are_rejected() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.direct().await;
    let mutex = keeper.mutex("blocking");
    let sent = keeper.round_trips();

    assert_invalid(mutex.blocking_lock(), "blocking inside async code");
    assert_invalid(mutex.blocking_try_lock(), "blocking inside async code");
    let inspected = keeper.block_on(keeper.inspect("blocking"));
    assert_invalid(inspected, "blocking inside async code");
    assert_invalid(
        keeper.blocking_close_within(Duration::from_secs(1)),
        "blocking inside async code",
    );
    assert_invalid(
        Keeper::blocking_connect(&redis.server().url()),
        "blocking inside async code",
    );
    assert_eq!(keeper.round_trips(), sent, "nothing was sent");

    // Where blocking does no harm it is allowed.
    let elsewhere = mutex.clone();
    let unlocked = tokio::task::spawn_blocking(move || elsewhere.blocking_lock().unwrap().unlock().unwrap());
    soon("a blocking task", unlocked).await.unwrap();
    tokio::task::block_in_place(|| drop(mutex.blocking_lock().unwrap()));

    // A blocking unlock in async code returns an error, but still releases the lock.
    let guard = tokio::task::block_in_place(|| mutex.blocking_lock().unwrap());
    // After `block_in_place`, the task counts as blocking code until it yields.
    tokio::task::yield_now().await;
    assert_invalid(guard.unlock(), "blocking inside async code");
    redis.wait_until_empty().await;
}

/// The same on a current-thread runtime, where a blocking call would hang for ever.
#[test(wire)]
async fn a_blocking_call_on_the_only_thread_is_rejected() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.direct().await;
    assert_invalid(keeper.mutex("only").blocking_lock(), "blocking inside async code");
    let embedded = Keeper::embedded();
    assert_invalid(embedded.mutex("only").blocking_lock(), "blocking inside async code");
}
