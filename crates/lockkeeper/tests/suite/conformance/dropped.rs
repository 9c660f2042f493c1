//! Drops the calls of each lock, semaphore, election and job after 0 to 8 polls.
//!
//! No lock may stay held, no permit may be lost, and no key may remain for ever.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use lockkeeper::{CountingSemaphore, Error, Keeper, Lease};
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::cmd;

use crate::fixture::{SOON, hourly, soon, spawn};

/// The test has one round for each entry. Round `n` drops the call after `n` polls, and the other holder releases after
/// this many microseconds.
const RELEASE_DELAYS_US: [u64; 9] = [0, 300, 2_000, 700, 5_000, 1_000, 0, 3_000, 400];

const MULTI_NAMES: [&str; 3] = ["multi:1", "multi:2", "multi:3"];

type Call = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

/// Creates a new future of one call, on a keeper.
type MakeCall = Box<dyn Fn(&Keeper) -> Call + Send + Sync>;

fn call<F>(make: impl Fn(Keeper) -> F + Send + Sync + 'static) -> MakeCall
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    Box::new(move |keeper: &Keeper| Box::pin(make(keeper.clone())) as Call)
}

/// Polls `call` at most `times` times, then drops it. Returns whether it completed successfully.
async fn poll_and_drop(mut call: Call, times: usize) -> bool {
    let mut polled = 0;
    poll_fn(|context| {
        if polled == times {
            return Poll::Ready(false);
        }

        polled += 1;
        match call.as_mut().poll(context) {
            Poll::Ready(outcome) => Poll::Ready(outcome.is_ok()),
            // Add spurious polls, as a `select!` does.
            Poll::Pending if polled % 2 == 0 => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// The calls to drop, each with the name of its row.
fn calls() -> Vec<(&'static str, MakeCall)> {
    const LEASE: Lease = Lease::renewed(Duration::from_mins(1));

    let mutex = call(|keeper| async move { keeper.mutex("mutex").lease(LEASE).lock().await.map(drop) });
    let mutex_unlock = call(|keeper| async move {
        let guard = keeper.mutex("mutex").lease(LEASE).lock().await?;
        guard.extend(Duration::from_secs(90)).await?;
        guard.unlock().await.map(drop)
    });

    let fair = call(|keeper| async move {
        let guard = keeper.fair_mutex("fair").lease(LEASE).lock().await?;
        guard.unlock().await.map(drop)
    });
    let fenced = call(|keeper| async move {
        let mutex = keeper.redisson_fenced_mutex("fenced").lease(LEASE);
        mutex.lock().await.map(drop)
    });
    let spin = call(|keeper| async move { keeper.spin_mutex("spin").lease(LEASE).lock().await.map(drop) });

    let multi = call(|keeper| async move {
        let guard = keeper.multi_lock(MULTI_NAMES).lease(LEASE).lock().await?;
        guard.unlock().await.map(drop)
    });

    let write_and_downgrade = call(|keeper| async move {
        let guard = keeper.rwlock("rwlock").lease(LEASE).write().await?;
        let guard = guard.downgrade().await?;
        guard.unlock().await.map(drop)
    });
    let read_and_upgrade = call(|keeper| async move {
        let guard = keeper.rwlock("rwlock").lease(LEASE).read().await?;
        let guard = guard.try_upgrade().await?;
        guard.unlock().await.map(drop)
    });

    let permits = call(|keeper| async move {
        let permit = keeper.semaphore("permits").lease(LEASE).acquire_many(3).await?;
        permit.unlock().await.map(drop)
    });

    // Counted permits have no guard. Once the call completes, only the caller can release them.
    let counter = call(|keeper| async move { keeper.counting_semaphore("counter").acquire_many(3).await });
    let counter_release = call(|keeper| async move { keeper.counting_semaphore("given").release(3).await });

    let election = call(|keeper| async move {
        let term = keeper.election("election").lease(LEASE).campaign().await?;
        term.unlock().await.map(drop)
    });

    // A successful run would make later calls skip the lock. So the work fails, with the error `None`.
    // Only `Some(error)` comes from the library.
    let job = call(|keeper| async move {
        let job = hourly(&keeper, "job").lease(LEASE);
        let outcome = job.run(async |_| Err::<(), Option<Error>>(None)).await;
        match outcome {
            Err(Some(error)) => Err(error),
            Err(None) | Ok(_) => Ok(()),
        }
    });

    vec![
        ("mutex", mutex),
        ("mutex unlock", mutex_unlock),
        ("fair", fair),
        ("fenced", fenced),
        ("spin", spin),
        ("multi", multi),
        ("write and downgrade", write_and_downgrade),
        ("read and upgrade", read_and_upgrade),
        ("permits", permits),
        ("counter", counter),
        ("counter release", counter_release),
        ("election", election),
        ("job", job),
    ]
}

fn names() -> impl Iterator<Item = &'static str> {
    calls().into_iter().map(|(name, _)| name)
}

/// Acquires every object, waiting if necessary.
async fn take_all(keeper: &Keeper) -> impl Sized + use<> {
    let taken = async {
        (
            keeper.mutex("mutex").lock().await.unwrap(),
            keeper.fair_mutex("fair").lock().await.unwrap(),
            keeper.redisson_fenced_mutex("fenced").lock().await.unwrap(),
            keeper.spin_mutex("spin").lock().await.unwrap(),
            keeper.multi_lock(MULTI_NAMES).lock().await.unwrap(),
            keeper.rwlock("rwlock").write().await.unwrap(),
            keeper.semaphore("permits").acquire_many(3).await.unwrap(),
            keeper.election("election").campaign().await.unwrap(),
            keeper.mutex("job").lock().await.unwrap(),
        )
    };
    soon("everything", taken).await
}

/// Waits until all three permits of the counting semaphore are available. `after` is for the failure message.
async fn wait_for_all_permits(counter: &CountingSemaphore, after: &str) {
    wait_until(&format!("three permits after {after}"), SOON, async || {
        match counter.available_permits().await.unwrap() {
            3 => Ok(()),
            counted => Err(counted),
        }
    })
    .await;
}

/// Drops the call named `what` after each number of polls. After each, `other` must be able to acquire everything.
async fn assert_drops_leave_nothing_taken(keeper: &Keeper, other: &Keeper, what: &str) {
    keeper.semaphore("permits").try_set_permits(3).await.unwrap();
    let counter = other.counting_semaphore("counter");
    counter.try_set_permits(3).await.unwrap();
    let (_, make) = calls().into_iter().find(|(name, _)| *name == what).unwrap();

    // This call returns no guard. If it completes, the test releases its permits. If it is dropped, the library must.
    let takes_counted_permits = what == "counter";

    for (polls, pause) in RELEASE_DELAYS_US.into_iter().enumerate() {
        // First drop the call while its object is free.
        let has_completed = poll_and_drop(make(keeper), polls).await;
        if has_completed && takes_counted_permits {
            counter.release(3).await.unwrap();
        }

        // Then drop it while `other` holds the object, or just after `other` has released it.
        let held = take_all(other).await;
        let call = spawn(poll_and_drop(make(keeper), polls));
        // untimed: the pause only varies the order of the release and the drop, and every order must pass.
        tokio::time::sleep(Duration::from_micros(pause)).await;
        drop(held);

        let has_completed = tokio::time::timeout(SOON, call)
            .await
            .unwrap_or_else(|_| panic!("{what} after {polls} polls still waits"))
            .unwrap();
        if has_completed && takes_counted_permits {
            counter.release(3).await.unwrap();
        }

        // In-flight requests must not leave anything held.
        drop(take_all(other).await);
        wait_for_all_permits(&counter, &format!("{polls} polls of {what}")).await;
    }
}

#[test(multi_thread, wire = names())]
async fn nothing_stays_taken_on_redis(what: &'static str) {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let other = Keeper::connect(&server.url()).await.unwrap();

    assert_drops_leave_nothing_taken(&keeper, &other, what).await;

    for report in [keeper.close().await, other.close().await] {
        assert!(report.unconfirmed.is_empty(), "{report:?}");
    }

    assert_no_stray_keys(&server).await;
}

/// Asserts that only counts and token counters lack an expiry, and that no auxiliary key is left to expire.
async fn assert_no_stray_keys(server: &RedisServer) {
    for key in server.keys().await {
        let ttl: i64 = server.query(cmd("PTTL").arg(&key)).await;
        let is_permanent = ttl == -1;
        let will_expire = ttl >= 0;

        let is_count = ["permits", "counter", "given"].contains(&key.as_str());
        let is_token_counter = key.starts_with("redisson_lock_token");
        if is_permanent {
            assert!(is_count || is_token_counter, "{key} stays for ever");
        }

        // Auxiliary keys, such as those of readers and permits, begin with a brace.
        if will_expire {
            assert!(!key.starts_with("{"), "{key} is left");
        }
    }
}

#[test(multi_thread, model = names())]
async fn nothing_stays_taken_on_the_embedded_engine(what: &'static str) {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    assert_drops_leave_nothing_taken(&keeper, &other, what).await;
}
