//! Every object under load while the server flushes scripts, cuts connections, freezes, loses data or runs out of
//! memory.

use std::any::Any;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use lockkeeper::{Error, HoldHandle, HoldState, Keeper, Lease};
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::cmd;
use tokio::task::JoinSet;

use crate::fixture::{SOON, soon};

type Guard = (Option<HoldHandle>, Box<dyn Any + Send>);
type Call = Pin<Box<dyn Future<Output = Result<Guard, Error>> + Send>>;

struct Object {
    name: &'static str,
    /// The maximum number of concurrent holders.
    most: i64,
    inside: AtomicI64,
    rounds: AtomicU64,
    take: fn(Keeper) -> Call,
}

fn objects() -> Vec<Arc<Object>> {
    macro_rules! list {
        ($($name:literal, $most:literal: |$keeper:ident| $taken:expr;)*) => {
            vec![$(Arc::new(Object {
                name: $name,
                most: $most,
                inside: AtomicI64::new(0),
                rounds: AtomicU64::new(0),
                take: |$keeper| Box::pin(async move {
                    let guard = $taken;
                    Ok((Some(guard.handle()), Box::new(guard) as Box<dyn Any + Send>))
                }),
            })),*]
        };
    }
    const LEASE: Lease = Lease::renewed(Duration::from_secs(3));
    const WAIT: Duration = Duration::from_secs(4);
    list! {
        "mutex", 1: |keeper| keeper.mutex("mutex").lease(LEASE).wait(WAIT).lock().await?;
        "fair", 1: |keeper| keeper.fair_mutex("fair").lease(LEASE).wait(WAIT).lock().await?;
        "fenced", 1: |keeper| keeper.fenced_mutex("fenced").lease(LEASE).wait(WAIT).lock().await?;
        "spin", 1: |keeper| keeper.spin_mutex("spin").lease(LEASE).wait(WAIT).lock().await?;
        "multi", 2: |keeper| {
            let mut names = ["multi:1", "multi:2", "multi:3", "multi:4"];
            names.rotate_left(usize::try_from(keeper.round_trips() % 4).unwrap());
            keeper.multi_mutex(&names[..2]).lease(LEASE).wait(WAIT).lock().await?
        };
        "write", 1: |keeper| keeper.rwlock("rwlock").lease(LEASE).wait(WAIT).write().await?;
        "upgrade", 1: |keeper| {
            let began = tokio::time::Instant::now();
            let reader = keeper.rwlock("upgrade").lease(LEASE).wait(WAIT).read().await?;
            let upgraded = reader.try_upgrade().await.map_err(|(_, error)| error);
            if upgraded.is_err() {
                // Only a sole reader can upgrade. Without a pause in proportion, slow readers would always overlap.
                tokio::time::sleep((began.elapsed() * 20).min(Duration::from_secs(1)).mul_f64(fastrand::f64())).await;
            }
            upgraded?
        };
        "permits", 3: |keeper| keeper.semaphore("permits").lease(LEASE).wait(WAIT).acquire().await?;
        "election", 1: |keeper| keeper.election("election").lease(LEASE).wait(WAIT).campaign().await?;
    }
}

/// Acquires and releases until `stop` is set. A round may fail, but must not hang.
async fn work(
    object: Arc<Object>,
    keeper: Keeper,
    stop: Arc<AtomicBool>,
    exclusive: bool,
    errors: Arc<Mutex<BTreeMap<String, u64>>>,
) {
    while !stop.load(Ordering::Acquire) {
        let taken = tokio::time::timeout(Duration::from_secs(12), (object.take)(keeper.clone())).await;
        match taken.unwrap_or_else(|_| panic!("{} hangs", object.name)) {
            Ok((handle, guard)) => {
                let inside = object.inside.fetch_add(1, Ordering::SeqCst) + 1;
                let held = handle.as_ref().is_none_or(|handle| handle.state() == HoldState::Held);
                assert!(
                    !exclusive || !held || inside <= object.most,
                    "{inside} are in {}",
                    object.name
                );
                tokio::time::sleep(Duration::from_millis(2)).await;
                object.inside.fetch_sub(1, Ordering::SeqCst);
                drop(guard);
                object.rounds.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let text = format!(
                    "{}: {}",
                    object.name,
                    format!("{error:?}").chars().take(60).collect::<String>()
                );
                *errors.lock().unwrap().entry(text).or_default() += 1;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

/// Runs all objects under load while a fault is applied to the server repeatedly.
async fn chaos(server: &RedisServer, exclusive: bool, mischief: impl AsyncFn(&RedisServer)) {
    let keepers = [server_keeper(server).await, server_keeper(server).await];
    keepers[0].semaphore("permits").set_permits(3).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let errors = Arc::default();
    let mut tasks = JoinSet::new();
    let objects = objects();
    for object in &objects {
        for keeper in &keepers {
            for _ in 0..3 {
                tasks.spawn(work(
                    Arc::clone(object),
                    keeper.clone(),
                    Arc::clone(&stop),
                    exclusive,
                    Arc::clone(&errors),
                ));
            }
        }
    }
    let end = tokio::time::Instant::now() + Duration::from_secs(2);
    while tokio::time::Instant::now() < end {
        mischief(server).await;
    }
    // Every object must make progress once the faults stop.
    let before: Vec<_> = objects
        .iter()
        .map(|object| object.rounds.load(Ordering::Relaxed))
        .collect();
    if !exclusive {
        keepers[0].semaphore("permits").set_permits(3).await.unwrap();
    }
    wait_until("all objects go on", SOON, async || {
        let stuck: Vec<_> = objects
            .iter()
            .zip(&before)
            .filter(|(object, before)| object.rounds.load(Ordering::Relaxed) < **before + 6)
            .map(|(object, _)| object.name)
            .collect();
        if stuck.is_empty() { Ok(()) } else { Err(stuck) }
    })
    .await;
    stop.store(true, Ordering::Release);
    while let Some(ended) = soon("the workers", tasks.join_next()).await {
        ended.unwrap();
    }
    let rounds: Vec<_> = objects
        .iter()
        .map(|object| (object.name, object.rounds.load(Ordering::Relaxed)))
        .collect();
    println!("{rounds:?}\n{:#?}", errors.lock().unwrap());
    wait_until("three permits", SOON, async || {
        let (available, all) = (
            keepers[0].semaphore("permits").available_permits().await.unwrap(),
            keepers[0].semaphore("permits").total_permits().await.unwrap(),
        );
        if available == 3 && all == 3 {
            Ok(())
        } else {
            Err((available, all))
        }
    })
    .await;
    for keeper in &keepers {
        let report = keeper.close().await;
        assert!(report.unconfirmed.is_empty(), "{report:?}");
    }
    for key in server.keys().await {
        let ttl: i64 = server.query(cmd("PTTL").arg(&key)).await;
        assert!(
            ttl >= 0 || key == "permits" || key.starts_with("redisson_lock_token"),
            "{key} stays for ever"
        );
    }
}

async fn server_keeper(server: &RedisServer) -> Keeper {
    Keeper::connect(&(server.url() + "?response-limit=500ms"))
        .await
        .unwrap()
}

async fn pause(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_cut_again_and_again() {
    chaos(&RedisServer::start(), true, async |server| {
        for kind in ["normal", "pubsub"] {
            let _: i64 = server
                .query(cmd("CLIENT").arg("KILL").arg("TYPE").arg(kind).arg("SKIPME").arg("yes"))
                .await;
            pause(40).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_are_forgotten_again_and_again() {
    chaos(&RedisServer::start(), true, async |server| {
        let () = server.query(cmd("SCRIPT").arg("FLUSH")).await;
        pause(3).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_lost_again_and_again() {
    chaos(&RedisServer::start(), false, async |server| {
        let () = server.query(&cmd("FLUSHALL")).await;
        pause(30).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_freezes_repeatedly() {
    chaos(&RedisServer::start(), true, async |server| {
        server.freeze();
        pause(700).await;
        server.thaw();
        pause(150).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_is_restarted_empty_again_and_again() {
    chaos(&RedisServer::start(), false, async |server| {
        server.kill();
        pause(100).await;
        server.restart_empty();
        pause(500).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_runs_out_again_and_again() {
    chaos(&RedisServer::start(), true, async |server| {
        for limit in ["1", "0"] {
            let () = server.query(cmd("CONFIG").arg("SET").arg("maxmemory").arg(limit)).await;
            pause(60).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_becomes_a_replica_again_and_again() {
    chaos(&RedisServer::start(), true, async |server| {
        // That master does not exist, so the server keeps its data and refuses writes.
        let () = server
            .query(cmd("CONFIG").arg("SET").arg("replica-serve-stale-data").arg("yes"))
            .await;
        let () = server.query(cmd("REPLICAOF").arg("127.0.0.1").arg("1")).await;
        pause(80).await;
        let () = server.query(cmd("REPLICAOF").arg("NO").arg("ONE")).await;
        pause(80).await;
    })
    .await;
}

/// Participants leave at any point while connections are cut, in rounds with and without an action. No wait may hang,
/// and no round may admit more participants than the barrier has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn participants_die_at_every_point() {
    const PARTIES: u32 = 3;
    let server = RedisServer::start();
    let stop = Arc::new(AtomicBool::new(false));
    let met: Arc<Mutex<BTreeMap<u64, Vec<u32>>>> = Arc::default();
    let mut tasks = JoinSet::new();
    for number in 0..8_u64 {
        let barrier = server_keeper(&server).await.barrier("meet", PARTIES);
        let (stop, met) = (Arc::clone(&stop), Arc::clone(&met));
        tasks.spawn(async move {
            let mut turn = number;
            while !stop.load(Ordering::Acquire) {
                turn += 1;
                let participant = async {
                    if turn % 2 == 0 {
                        return barrier.wait().await;
                    }
                    let action = async || {
                        tokio::time::sleep(Duration::from_millis(turn % 5)).await;
                        Ok::<(), Error>(())
                    };
                    barrier.wait_with(action).await.map(Result::unwrap)
                };
                // Every fourth participant leaves early.
                let patience = if turn % 4 == 3 { turn % 23 } else { 12_000 };
                match tokio::time::timeout(Duration::from_millis(patience), participant).await {
                    Ok(Ok(round)) => met.lock().unwrap().entry(round.round).or_default().push(round.index),
                    Ok(Err(Error::BarrierBroken { .. })) if number == 0 => barrier.reset().await.unwrap(),
                    Ok(Err(Error::BarrierBroken { .. })) => pause(3).await,
                    Ok(Err(error)) => assert!(error.is_retryable(), "{error:?}"),
                    Err(_) => assert!(patience < 12_000, "a participant waits for ever"),
                }
            }
        });
    }
    let end = tokio::time::Instant::now() + Duration::from_secs(3);
    while tokio::time::Instant::now() < end {
        for kind in ["normal", "pubsub"] {
            let _: i64 = server
                .query(cmd("CLIENT").arg("KILL").arg("TYPE").arg(kind).arg("SKIPME").arg("yes"))
                .await;
            pause(150).await;
        }
    }
    stop.store(true, Ordering::Release);
    // Reset the barrier to wake the participants of the last, incomplete round.
    let last = server_keeper(&server).await.barrier("meet", PARTIES);
    while !tasks.is_empty() {
        last.reset().await.unwrap();
        while let Some(ended) = tasks.try_join_next() {
            ended.unwrap();
        }
        pause(20).await;
    }
    let met = met.lock().unwrap();
    assert!(met.len() > 5, "{met:?}");
    for (round, indices) in &*met {
        let mut once = indices.clone();
        once.sort_unstable();
        once.dedup();
        assert!(
            once.len() == indices.len() && once.iter().all(|index| *index < PARTIES),
            "{round}: {indices:?}"
        );
    }
}
