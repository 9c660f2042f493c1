//! Runs the code of the guide's chapter on switching: each old lock and its replacement exclude each other.
//!
//! It also runs the one example of the chapter on Redisson that needs a server.

use std::assert_matches;
use std::cell::RefCell;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Lease, Mutex};
use lockkeeper_testkit::{Need, PostgresServer, RedisServer, needs};
use redis::aio::MultiplexedConnection;
use rslock::LockManager;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::{Client, Config, NoTls};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

// The next seven functions are verbatim copies from the guide. `this_file_has_the_code_of_the_chapter` compares them.

async fn with_rslock(locks: &LockManager, work: impl Future<Output = Outcome>) -> Outcome {
    let lock = locks.lock("lock:order:1", Duration::from_secs(30)).await?;
    let outcome = work.await;
    locks.unlock(&lock).await;
    outcome
}

fn connect(url: &str) -> Outcome<Keeper> {
    Ok(Keeper::builder().layout(Layout::Plain).connect_lazy(url)?)
}

async fn with_lockkeeper(keeper: &Keeper, work: impl Future<Output = Outcome> + Send + 'static) -> Outcome {
    keeper.mutex("lock:order:1").carry(|_| work).await
}

async fn set_nx(redis: &mut MultiplexedConnection, value: &str) -> Outcome<bool> {
    let arguments = ["lock:order:1", value, "NX", "PX", "30000"];
    Ok(redis::cmd("SET").arg(&arguments).query_async(redis).await?)
}

async fn beside_old_job(keeper: &Keeper, work: impl AsyncFn() -> Outcome) -> Outcome {
    let job = keeper.job("lock:report").once_per(Duration::from_hours(1));
    let old_key = keeper.mutex("job-lock:default:report").layout(Layout::Plain);

    job.repeat(async |_| match old_key.try_lock().await {
        Ok(guard) => guard.run(|_| work()).await,
        Err(error) if error.is_busy() => Ok(()), // an old process has this run
        Err(error) => Err(error.into()),
    })
    .await
}

async fn with_both(keeper: &Keeper, client: &mut Client, work: impl Future<Output = Outcome>) -> Outcome {
    let guard = keeper.mutex("lock:order:1").lock().await?;
    let transaction = client.transaction().await?;
    transaction.batch_execute("SELECT pg_advisory_xact_lock(42)").await?;
    guard.run(|_| work).await?;
    transaction.commit().await?;
    Ok(())
}

async fn sell_one(keeper: &Keeper) -> Result<Option<u64>, Error> {
    let updates = keeper.optimistic()?;
    let sale = updates.update(&["stock:1"], |values, changes| {
        let stock: u64 = str::from_utf8(values[0].as_ref()?).ok()?.parse().ok()?;
        let left = stock.checked_sub(1)?; // `None` if it is sold out
        changes.set("stock:1", left.to_string());
        Some(left)
    });
    sale.await
}

async fn assert_busy(keeper: Keeper) -> Outcome {
    let attempt = keeper.mutex("lock:order:1").try_lock().await;
    assert_matches!(attempt, Err(Error::Busy { .. }), "two holders");
    Ok(())
}

#[test]
fn this_file_has_the_code_of_the_chapter() {
    // The text is the chapter on switching, plus the section "WATCH" of the chapter on Redisson.
    let chapter = include_str!("../../../crates/lockkeeper/src/guide/switching.md");
    let (_, watch) = include_str!("../../../crates/lockkeeper/src/guide/redisson.md")
        .split_once("# WATCH")
        .unwrap();
    let (watch, _) = watch.split_once("\n# ShedLock").unwrap();
    let chapter = [chapter, watch].concat().replace("\nasync fn ", "\nfn ");

    // Each function of that text, up to its closing brace, must appear in this file.
    let functions: Vec<_> = chapter.split("\nfn ").skip(1).collect();
    assert_eq!(functions.len(), 7);
    for function in functions {
        let (code, _) = function.split_once("\n}\n").unwrap();
        assert!(include_str!("switching.rs").contains(code), "{code}");
    }
}

#[tokio::test]
async fn from_watch_and_multi() {
    let server = RedisServer::start();
    server.query::<()>(redis::cmd("SET").arg("stock:1").arg(2)).await;
    let keeper = Keeper::connect(&server.url()).await.unwrap();

    // Three buyers compete for two items. Each result is the stock after that sale, or `None` if it is sold out.
    let mut left = futures_util::future::try_join_all([&keeper; 3].map(sell_one))
        .await
        .unwrap();

    left.sort_unstable();
    assert_eq!(left, [None, Some(0), Some(1)]);
}

#[tokio::test]
async fn from_rslock() {
    // The test runs on a single server, and on a quorum of the other three.
    let servers = [(); 4].map(|()| RedisServer::start());
    let (single, quorum) = servers.split_at(1);
    let hosts: Vec<_> = quorum.iter().map(|server| server.address().to_string()).collect();
    let hosts = hosts.join(",");

    for (servers, url) in [
        (single, single[0].url()),
        (quorum, format!("quorum://{hosts}?durable=true")),
    ] {
        let locks = LockManager::new(servers.iter().map(RedisServer::url).collect());
        let keeper = connect(&url).unwrap();
        let without_layout = Keeper::connect(&url).await.unwrap();

        // While rslock holds, a keeper with the plain layout finds the lock busy. One without it names that layout.
        let as_old_holder = async {
            let error = without_layout.mutex("lock:order:1").try_lock().await.unwrap_err();
            assert!(error.to_string().contains("Layout::Plain"), "{error}");
            assert_busy(keeper.clone()).await
        };
        with_rslock(&locks, as_old_holder).await.unwrap();

        // While Lockkeeper holds, rslock stays out.
        let old = locks.clone();
        let as_new_holder = async move {
            assert!(with_rslock(&old, async { Ok(()) }).await.is_err(), "two holders");
            Ok(())
        };
        with_lockkeeper(&keeper, as_new_holder).await.unwrap();

        with_rslock(&locks, async { Ok(()) }).await.unwrap();
    }
}

#[tokio::test]
async fn work_keeps_the_lock_after_its_caller_is_cancelled() {
    let server = RedisServer::start();
    let locks = LockManager::new(vec![server.url()]);
    let keeper = connect(&server.url()).unwrap();

    let (begin, has_begun) = tokio::sync::oneshot::channel();
    let work = async move {
        begin.send(()).unwrap();
        std::future::pending().await
    };

    // The caller is cancelled as soon as the work has begun.
    tokio::select! {
        outcome = with_lockkeeper(&keeper, work) => panic!("{outcome:?}"),
        _ = has_begun => {}
    }

    assert!(with_rslock(&locks, async { Ok(()) }).await.is_err(), "two holders");
}

/// A forced unlock spares values that look like application data, such as text with whitespace.
///
/// rslock stores random bytes, which sometimes include whitespace and must still count as a lock. So the test repeats.
#[tokio::test]
async fn an_operator_can_free_a_lock_of_rslock() {
    let server = RedisServer::start();
    let locks = LockManager::new(vec![server.url()]);
    let keeper = connect(&server.url()).unwrap();

    // The `unwrap`s are the check: the lease is an hour, so a round can lock only if the one before has freed the key.
    for _ in 0..20 {
        let _lock = locks.lock("lock:order:1", Duration::from_hours(1)).await.unwrap();
        _ = keeper.force_unlock("lock:order:1").await.unwrap();
    }
}

#[tokio::test]
async fn from_set_nx() {
    let server = RedisServer::start();
    let mut redis = server.connection().await;
    let keeper = connect(&server.url()).unwrap();

    // Old code may have stored any value, even an empty one or one with a space.
    for value in ["1", "", "web-7 4211", "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11"] {
        assert!(set_nx(&mut redis, value).await.unwrap());
        assert_busy(keeper.clone()).await.unwrap();

        // The old holder's key expires, and Lockkeeper takes over.
        server
            .query::<()>(redis::cmd("PEXPIRE").arg("lock:order:1").arg(50))
            .await;
        let mut old = redis.clone();
        let as_new_holder = async move {
            assert!(!set_nx(&mut old, value).await?, "two holders");
            Ok(())
        };
        with_lockkeeper(&keeper, as_new_holder).await.unwrap();
    }
}

#[tokio::test]
async fn from_advisory_locks() {
    needs!(Need::Postgres);
    let server = PostgresServer::start().await;
    let stream = TcpStream::connect(server.address()).await.unwrap();
    let (mut client, driver) = Config::new().user("postgres").connect_raw(stream, NoTls).await.unwrap();
    tokio::spawn(driver);
    let url = server.url() + "?connect-timeout=20s";

    // One process of each release: the first has only the advisory lock, the second both, the third only Lockkeeper.
    let first = server.client().await;
    let second = Keeper::connect(&url).await.unwrap();
    let third = Keeper::connect(&url).await.unwrap();

    let try_advisory = async || first.sql("SELECT pg_try_advisory_lock(42)").await == ["t"];
    assert!(try_advisory().await);

    // The second process waits for the first, and then keeps both others out.
    let release_when_awaited = async {
        let waiters = "SELECT count(*) FROM pg_locks WHERE objid = 42 AND NOT granted";
        server.wait_for_rows(waiters, &["1"]).await;
        first.sql("SELECT pg_advisory_unlock(42)").await;
    };

    let work = async {
        assert!(!try_advisory().await, "two holders");
        // The guide promises that `with_both` keeps no snapshot open. `CREATE INDEX CONCURRENTLY` waits for all open
        // snapshots, so it would time out otherwise.
        first
            .sql("SET statement_timeout = '30s'; CREATE TABLE orders (id int)")
            .await;
        first.sql("CREATE INDEX CONCURRENTLY ON orders (id)").await;
        assert_busy(third.clone()).await
    };

    let (done, ()) = tokio::join!(with_both(&second, &mut client, work), release_when_awaited);
    done.unwrap();

    // The second process has released both locks. The third one now keeps it out.
    assert!(try_advisory().await);
    with_lockkeeper(&third, assert_busy(second)).await.unwrap();
}

const HOUR: Duration = Duration::from_hours(1);
const MINUTE: Duration = Duration::from_mins(1);
const OLD_KEY: &str = "job-lock:default:report";

/// What the old code does with its key after the work.
#[derive(Clone, Copy)]
enum OldKey {
    Freed,
    LeftToExpire,
}

/// An old replica and two new ones of an hourly job, in virtual time.
struct Rollout {
    keeper: Keeper,
    /// Which code has done each run.
    runs: RefCell<Vec<&'static str>>,
}

impl Rollout {
    /// Returns at a full hour.
    async fn start() -> Self {
        let keeper = Keeper::builder().layout(Layout::Plain).embedded();
        let is_due = Notify::new();
        let clock = keeper.job("clock").once_per(HOUR).repeat(async |_| {
            is_due.notify_one();
            Outcome::Ok(())
        });
        tokio::select! {
            outcome = clock => panic!("{outcome:?}"),
            () = is_due.notified() => {}
        }

        let runs = RefCell::default();
        Self { keeper, runs }
    }

    /// Trying this mutex is the same as `SET NX PX`, as `from_set_nx` shows.
    fn old_key(&self) -> Mutex {
        let lease = Lease::fixed(10 * MINUTE);
        self.keeper.mutex(OLD_KEY).layout(Layout::Plain).lease(lease)
    }

    async fn work(&self, code: &'static str) -> Outcome {
        self.runs.borrow_mut().push(code);
        sleep(2 * MINUTE).await;
        Ok(())
    }

    /// Runs for four scheduled times, for which it is a minute early and a minute late in turn.
    async fn old_replica(&self, key: OldKey) {
        let start = Instant::now();
        for minutes in [59, 121, 179, 241] {
            sleep_until(start + minutes * MINUTE).await;
            let Ok(guard) = self.old_key().try_lock().await else {
                continue;
            };

            self.work("old").await.unwrap();
            match key {
                OldKey::Freed => drop(guard),
                OldKey::LeftToExpire => guard.leave_to_expire().unwrap(),
            }
        }
        sleep(HOUR / 2).await;
    }

    async fn runs_with(&self, key: OldKey, new_replica: impl AsyncFn() -> Outcome) -> Vec<&'static str> {
        let new_replicas = async {
            sleep(HOUR / 2).await;
            tokio::try_join!(new_replica(), new_replica())
        };
        tokio::select! {
            outcome = new_replicas => panic!("{outcome:?}"),
            () = self.old_replica(key) => self.runs.take(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn from_a_job_that_frees_its_key() {
    let rollout = Rollout::start().await;
    let replica = async || beside_old_job(&rollout.keeper, || rollout.work("new")).await;

    let runs = rollout.runs_with(OldKey::Freed, replica).await;

    assert_eq!(runs, ["old", "new", "old", "new"]);
}

#[tokio::test(start_paused = true)]
async fn from_a_job_that_lets_its_key_expire() {
    let rollout = Rollout::start().await;
    let work = async |_| {
        match rollout.old_key().try_lock().await {
            Err(error) if error.is_busy() => return Ok(()),
            attempt => attempt?.leave_to_expire()?,
        }
        rollout.work("new").await
    };
    let replica = async || rollout.keeper.job("lock:report").once_per(HOUR).repeat(&work).await;

    let runs = rollout.runs_with(OldKey::LeftToExpire, replica).await;

    assert_eq!(runs, ["old", "new", "old", "new"]);
}

/// This is the mistake of which the chapter warns.
#[tokio::test(start_paused = true)]
async fn a_job_that_is_named_after_the_old_key_repeats_the_old_runs() {
    let rollout = Rollout::start().await;
    let replica = async || {
        let job = rollout.keeper.job(OLD_KEY).once_per(HOUR).at_most_once();
        job.repeat(|_| rollout.work("new")).await
    };

    let runs = rollout.runs_with(OldKey::Freed, replica).await;

    assert_eq!(runs, ["old", "new", "new", "old", "new", "new"]);
}
