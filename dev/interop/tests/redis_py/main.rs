//! The plain layout, shared with redis-py's `Lock`, which polls and publishes no messages.
//!
//! The request `lock acquire NAME LEASE [WAIT]` has its times in milliseconds.

use std::assert_matches;
use std::sync::LazyLock;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, Mutex, Unlocked};
use lockkeeper_interop::{Peer, redis_py};
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::cmd;

/// Far below the long leases, and far above the 100 ms polling interval.
const SOON: Duration = Duration::from_secs(10);
const LONG: Duration = Duration::from_mins(1);

/// A server, and a Python process that is connected to it.
struct RedisWithPython {
    server: RedisServer,
    python: Peer,
}

/// One server and one Python process for all tests, each with names of its own.
static SHARED: LazyLock<RedisWithPython> = LazyLock::new(|| {
    let server = RedisServer::start();
    let python = redis_py::start(&server);
    RedisWithPython { server, python }
});

async fn mutex(name: &str) -> Mutex {
    let keeper = Keeper::connect(&SHARED.server.url()).await.expect("a server");
    keeper.mutex(name).layout(Layout::Plain).lease(Lease::fixed(LONG))
}

async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(SOON, future).await {
        Ok(output) => output,
        Err(_) => panic!("not after {SOON:?}: {what}"),
    }
}

#[tokio::test]
async fn python_holds_and_rust_finds_it_busy() {
    let python = SHARED.python.thread("refused-rust");
    let mutex = mutex("refused-rust").await;

    assert!(python.ask::<bool>("lock acquire refused-rust 60000").await);
    assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }));
    let waited = mutex.clone().max_wait(Duration::from_millis(300)).lock().await;
    assert_matches!(waited, Err(Error::TimedOut { .. }));

    python.tell("lock release refused-rust").await;
    mutex.try_lock().await.expect("a free lock").unlock().await.unwrap();
}

#[tokio::test]
async fn rust_holds_and_python_finds_it_busy() {
    let python = SHARED.python.thread("refused-python");
    let guard = mutex("refused-python").await.lock().await.unwrap();

    assert!(!python.ask::<bool>("lock acquire refused-python 60000 0").await);
    assert!(!python.ask::<bool>("lock acquire refused-python 60000 300").await);
    assert!(python.ask::<bool>("lock locked refused-python").await);
    assert!(!python.ask::<bool>("lock owned refused-python").await);

    guard.unlock().await.unwrap();
    assert!(python.ask::<bool>("lock acquire refused-python 60000 0").await);
    python.tell("lock release refused-python").await;
}

#[tokio::test]
async fn rust_waits_for_python() {
    let python = SHARED.python.thread("waiting-rust");
    assert!(python.ask::<bool>("lock acquire waiting-rust 60000").await);

    let mutex = mutex("waiting-rust").await;
    let waiting = tokio::spawn(async move { mutex.lock().await });
    // Our waiter subscribes anyway, because Lockkeeper holders do publish in this layout.
    wait_until("a waiter", SOON, async || {
        let channels = SHARED.server.pubsub_channels().await;
        channels.iter().any(|channel| channel.contains("waiting-rust"))
    })
    .await;
    assert!(!waiting.is_finished());

    python.tell("lock release waiting-rust").await;
    let guard = soon("a grant by a retry", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn python_waits_for_rust() {
    // Use a separate server, so that only this waiter's polls are counted.
    let server = RedisServer::start();
    let python = redis_py::start(&server);
    let python = python.thread("waiting");
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let mutex = keeper.mutex("waiting-python").layout(Layout::Plain);
    let guard = mutex.lease(Lease::fixed(LONG)).lock().await.unwrap();

    let before = server.calls("set").await;
    let waiting = python.start("lock acquire waiting-python 60000");
    wait_until("two attempts", SOON, async || server.calls("set").await >= before + 2).await;
    assert!(waiting.is_under_way());

    guard.unlock().await.unwrap();
    assert!(soon("a grant by a retry", waiting.value::<bool>()).await);
    python.tell("lock release waiting-python").await;
}

#[tokio::test]
async fn both_extend_what_the_other_waits_for() {
    let python = SHARED.python.thread("extended");
    let keeper = Keeper::connect(&SHARED.server.url()).await.unwrap();
    let time_left = async || {
        let found = keeper.inspect("extended").await.unwrap();
        found.holders[0].time_left.expect("a lifetime")
    };

    // Python holds for 20 seconds, and then extends its lease.
    assert!(python.ask::<bool>("lock acquire extended 20000").await);
    assert!(time_left().await <= Duration::from_secs(20));

    assert!(python.ask::<bool>("lock extend extended 60000").await);
    assert!(time_left().await > Duration::from_secs(20));

    assert_matches!(mutex("extended").await.try_lock().await, Err(Error::Busy { .. }));
    python.tell("lock release extended").await;

    // The same with our hold.
    let ours = mutex("extended").await.lease(Lease::fixed(Duration::from_secs(20)));
    let guard = ours.lock().await.unwrap();
    guard.extend(LONG).await.unwrap();
    let left: u64 = SHARED.server.query(cmd("PTTL").arg("extended")).await;
    assert!(left > 20_000, "{left}");
    assert!(!python.ask::<bool>("lock acquire extended 60000 0").await);
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn neither_frees_the_others() {
    let python = SHARED.python.thread("foreign");
    // Python's lease expires and we acquire. Python's later calls fail.
    assert!(python.ask::<bool>("lock acquire foreign 200").await);
    let mutex = mutex("foreign").await;
    let guard = soon("the end of Python's lifetime", mutex.lock()).await.unwrap();

    for request in ["release foreign", "extend foreign 60000", "reacquire foreign"] {
        let failed = python.attempt(format!("lock {request}")).await;
        // redis-py's release clears its token first, so later calls raise another error class.
        let failed = failed.expect_err("a lock of ours").0;
        assert!(failed.contains("lock"), "{failed}");
    }

    assert!(guard.remaining() > Duration::from_secs(20));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);

    // Our lease expires and Python acquires. Our late unlock leaves Python's hold alone.
    let short = mutex.clone().lease(Lease::fixed(Duration::from_millis(500)));
    let guard = short.lock().await.unwrap();
    assert!(python.ask::<bool>("lock acquire foreign 60000").await);
    assert_matches!(guard.state(), HoldState::Lost(_));
    assert_matches!(guard.unlock().await, Err(Error::Lost { .. }));
    assert!(python.ask::<bool>("lock owned foreign").await);
    python.tell("lock release foreign").await;
}

#[tokio::test]
async fn a_killed_python_holder_is_survived() {
    let python = redis_py::start(&SHARED.server);
    let holder = python.thread("holder");

    // Python holds with a lease of 1.5 seconds, which outlasts its process.
    assert!(holder.ask::<bool>("lock acquire killed-python 1500").await);
    let mutex = mutex("killed-python").await;

    python.kill();
    assert_matches!(mutex.try_lock().await, Err(Error::Busy { .. }));

    let guard = soon("the end of a dead process's lifetime", mutex.lock())
        .await
        .unwrap();
    guard.unlock().await.unwrap();
}

#[tokio::test]
async fn we_report_pythons_holder() {
    let python = SHARED.python.thread("shown");
    let keeper = Keeper::connect(&SHARED.server.url()).await.unwrap();
    assert!(python.ask::<bool>("lock acquire shown 60000").await);

    let found = keeper.inspect("shown").await.unwrap();
    let stored: String = SHARED.server.query(cmd("GET").arg("shown")).await;
    assert_eq!(found.layout, Some(Layout::Plain));
    assert_eq!(found.holders[0].owner, stored);

    python.tell("lock release shown").await;
    assert!(!keeper.inspect("shown").await.unwrap().is_held());
}

/// Both sides increment a counter by read-modify-write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_update_is_lost() {
    const ROUNDS: u64 = 40;
    let server = &SHARED.server;
    let python = SHARED.python.thread("counted");

    let increment = async |connection: &mut redis::aio::MultiplexedConnection| {
        let seen: Option<u64> = cmd("GET").arg("counter").query_async(connection).await.unwrap();
        tokio::task::yield_now().await;
        let () = cmd("SET")
            .arg("counter")
            .arg(seen.unwrap_or(0) + 1)
            .query_async(connection)
            .await
            .unwrap();
    };

    let theirs = async {
        let mut connection = server.connection().await;
        for _ in 0..ROUNDS {
            assert!(python.ask::<bool>("lock acquire counted 60000").await);
            increment(&mut connection).await;
            python.tell("lock release counted").await;
        }
    };

    let ours = async {
        let mut connection = server.connection().await;
        let mutex = mutex("counted").await;
        for _ in 0..ROUNDS {
            let guard = mutex.lock().await.unwrap();
            increment(&mut connection).await;
            guard.unlock().await.unwrap();
        }
    };

    tokio::join!(theirs, ours);
    let counter: u64 = server.query(cmd("GET").arg("counter")).await;
    assert_eq!(counter, 2 * ROUNDS);
}
