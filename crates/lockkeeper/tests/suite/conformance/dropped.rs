//! Drops every call of every object after each possible number of polls.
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

/// For each number of polls, the microseconds after which the other holder releases.
const PAUSES: [u64; 9] = [0, 300, 2_000, 700, 5_000, 1_000, 0, 3_000, 400];

type Call = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;
type Make = Box<dyn Fn(&Keeper) -> Call + Send + Sync>;

fn call<F>(make: impl Fn(Keeper) -> F + Send + Sync + 'static) -> Make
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

/// The calls to drop. Each one that completes excludes the other calls of its group.
fn calls() -> Vec<(&'static str, Make)> {
    let lease = Lease::renewed(Duration::from_secs(60));
    vec![
        (
            "mutex",
            call(move |keeper| async move { keeper.mutex("mutex").lease(lease).lock().await.map(drop) }),
        ),
        (
            "mutex unlock",
            call(move |keeper| async move {
                let guard = keeper.mutex("mutex").lease(lease).lock().await?;
                guard.extend(Duration::from_secs(90)).await?;
                guard.unlock().await.map(drop)
            }),
        ),
        (
            "fair",
            call(move |keeper| async move {
                let guard = keeper.fair_mutex("fair").lease(lease).lock().await?;
                guard.unlock().await.map(drop)
            }),
        ),
        (
            "fenced",
            call(move |keeper| async move {
                keeper
                    .redisson_fenced_mutex("fenced")
                    .lease(lease)
                    .lock()
                    .await
                    .map(drop)
            }),
        ),
        (
            "spin",
            call(move |keeper| async move { keeper.spin_mutex("spin").lease(lease).lock().await.map(drop) }),
        ),
        (
            "multi",
            call(move |keeper| async move {
                let guard = keeper
                    .multi_lock(["multi:1", "multi:2", "multi:3"])
                    .lease(lease)
                    .lock()
                    .await?;
                guard.unlock().await.map(drop)
            }),
        ),
        (
            "write and downgrade",
            call(move |keeper| async move {
                let guard = keeper.rwlock("rwlock").lease(lease).write().await?;
                let guard = guard.downgrade().await?;
                guard.unlock().await.map(drop)
            }),
        ),
        (
            "read and upgrade",
            call(move |keeper| async move {
                let guard = keeper.rwlock("rwlock").lease(lease).read().await?;
                let guard = guard.try_upgrade().await?;
                guard.unlock().await.map(drop)
            }),
        ),
        (
            "permits",
            call(move |keeper| async move {
                let permit = keeper.semaphore("permits").lease(lease).acquire_many(3).await?;
                permit.unlock().await.map(drop)
            }),
        ),
        (
            "counter",
            call(move |keeper| async move {
                // Counted permits have no guard. Once the call completes, only the caller can release them.
                keeper.counting_semaphore("counter").acquire_many(3).await
            }),
        ),
        (
            "counter release",
            call(move |keeper| async move { keeper.counting_semaphore("given").release(3).await }),
        ),
        (
            "election",
            call(move |keeper| async move {
                let term = keeper.election("election").lease(lease).campaign().await?;
                term.unlock().await.map(drop)
            }),
        ),
        (
            "job",
            call(move |keeper| async move {
                // A run that fails leaves no mark, so the next call takes the lock too.
                let job = hourly(&keeper, "job").lease(lease);
                let failed = job.run(async |_| Err::<(), Option<Error>>(None)).await;
                failed.err().flatten().map_or(Ok(()), Err)
            }),
        ),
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
            keeper
                .multi_lock(["multi:1", "multi:2", "multi:3"])
                .lock()
                .await
                .unwrap(),
            keeper.rwlock("rwlock").write().await.unwrap(),
            keeper.semaphore("permits").acquire_many(3).await.unwrap(),
            keeper.election("election").campaign().await.unwrap(),
            keeper.mutex("job").lock().await.unwrap(),
        )
    };
    soon("everything", taken).await
}

/// Releases the counting semaphore's permits if the call completed. A dropped call must undo itself.
async fn give_back(counter: &CountingSemaphore, what: &str, ended: bool) {
    if what == "counter" && ended {
        counter.release(3).await.unwrap();
    }
}

async fn drop_everywhere(keeper: &Keeper, other: &Keeper, what: &str) {
    keeper.semaphore("permits").try_set_permits(3).await.unwrap();
    let counter = other.counting_semaphore("counter");
    counter.try_set_permits(3).await.unwrap();
    let (_, make) = calls().into_iter().find(|(name, _)| *name == what).unwrap();

    for (polls, pause) in PAUSES.into_iter().enumerate() {
        // First on a free object. Then on one that is released just before or after the drop.
        let ended = poll_and_drop(make(keeper), polls).await;
        give_back(&counter, what, ended).await;

        let held = take_all(other).await;
        let call = spawn(poll_and_drop(make(keeper), polls));
        // untimed: the pause only varies the order of the release and the drop, and every order must pass.
        tokio::time::sleep(Duration::from_micros(pause)).await;
        drop(held);
        let ended = tokio::time::timeout(SOON, call)
            .await
            .unwrap_or_else(|_| panic!("{what} after {polls} polls still waits"))
            .unwrap();
        give_back(&counter, what, ended).await;

        // In-flight requests must not leave anything held.
        drop(take_all(other).await);
        wait_until(
            &format!("three permits after {polls} polls of {what}"),
            SOON,
            async || match counter.available_permits().await.unwrap() {
                3 => Ok(()),
                counted => Err(counted),
            },
        )
        .await;
    }
}

#[test(multi_thread, wire = names())]
async fn nothing_stays_taken_on_redis(what: &'static str) {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let other = Keeper::connect(&server.url()).await.unwrap();

    drop_everywhere(&keeper, &other, what).await;
    let report = (keeper.close().await, other.close().await);
    assert!(
        report.0.unconfirmed.is_empty() && report.1.unconfirmed.is_empty(),
        "{report:?}"
    );

    for key in server.keys().await {
        let ttl: i64 = server.query(cmd("PTTL").arg(&key)).await;
        let stays = ["permits", "counter", "given"].contains(&&*key) || key.starts_with("redisson_lock_token");
        assert!(ttl != -1 || stays, "{key} stays for ever");
        assert!(ttl < 0 || !key.starts_with("{"), "{key} is left");
    }
}

#[test(multi_thread, model = names())]
async fn nothing_stays_taken_on_the_embedded_engine(what: &'static str) {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    drop_everywhere(&keeper, &other, what).await;
}
