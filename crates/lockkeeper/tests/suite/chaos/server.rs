//! Every object on one server that flushes scripts, cuts connections, freezes, loses data or runs out of memory.

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::{Value, cmd};
use tokio::time::sleep;

use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, PERMITS, SEMAPHORE, Work};
use crate::fixture::{SOON, ms};

#[derive(Clone, Copy, Debug)]
enum Fault {
    CutConnections,
    FlushScripts,
    FlushData,
    Freeze,
    RestartEmpty,
    RunOutOfMemory,
    BecomeReplica,
}

impl Fault {
    const ALL: [Self; 7] = [
        Self::CutConnections,
        Self::FlushScripts,
        Self::FlushData,
        Self::Freeze,
        Self::RestartEmpty,
        Self::RunOutOfMemory,
        Self::BecomeReplica,
    ];
}

/// Sends each line as a command, with a pause after it.
pub(super) async fn send(server: &RedisServer, lines: &[&str], pause_ms: u64) {
    for line in lines {
        let words: Vec<_> = line.split(' ').collect();
        let _: Value = server.query(cmd(words[0]).arg(&words[1..])).await;
        sleep(ms(pause_ms)).await;
    }
}

/// The commands that cut the connections of all other clients.
pub(super) const CUTS: [&str; 2] = ["CLIENT KILL TYPE normal SKIPME yes", "CLIENT KILL TYPE pubsub"];

async fn inject(server: &RedisServer, fault: Fault) {
    match fault {
        Fault::CutConnections => send(server, &CUTS, 40).await,
        Fault::FlushScripts => send(server, &["SCRIPT FLUSH"], 3).await,
        Fault::FlushData => send(server, &["FLUSHALL"], 30).await,
        Fault::RunOutOfMemory => send(server, &["CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"], 60).await,
        // That master does not exist, so the server keeps its data and refuses writes.
        Fault::BecomeReplica => send(server, &["REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"], 80).await,
        Fault::Freeze => {
            server.freeze();
            sleep(ms(700)).await;
            server.thaw();
            sleep(ms(150)).await;
        }
        Fault::RestartEmpty => {
            server.kill();
            sleep(ms(100)).await;
            server.restart_empty();
            // The keepers must get past their pause, or the next restart would meet no hold.
            sleep(ms(3_500)).await;
        }
    }
}

pub(super) async fn keeper(server: &RedisServer) -> Keeper {
    Keeper::connect(&(server.url() + "?response-timeout=500ms"))
        .await
        .unwrap()
}

/// A job for each object. The semaphore's permits must be set first.
pub(super) fn jobs() -> Vec<Job> {
    let job = Job::new(ms(3_000), Some(ms(4_000)));
    vec![
        job.doing(&[Work::Mutex], &[HOT]),
        job.doing(&[Work::Fair], &["fair"]),
        job.doing(&[Work::Fenced], &["fenced"]),
        job.doing(&[Work::Spin], &["spin"]),
        job.doing(&[Work::Multi], &["multi:1", "multi:2", "multi:3", "multi:4"]),
        job.doing(&[Work::Write], &["rwlock"]),
        job.doing(&[Work::Upgrade], &["upgrade"]),
        job.doing(&[Work::Permit], &[SEMAPHORE]),
        job.doing(&[Work::Election], &["election"]),
    ]
}

#[test(multi_thread, long = Fault::ALL)]
async fn no_holds_overlap_under_a_repeated_fault(fault: Fault) {
    let loses_data = matches!(fault, Fault::FlushData | Fault::RestartEmpty);
    let server = RedisServer::start();

    let mut run = Run::new(jobs(), SOON);
    let keepers = [keeper(&server).await, keeper(&server).await];
    let semaphore = keepers[0].semaphore(SEMAPHORE);
    semaphore.set_permits(PERMITS).await.unwrap();
    for keeper in &keepers {
        run.add(keeper, 3);
    }

    run.repeat(&[fault], ms(1_500), async |_, fault| inject(&server, fault).await)
        .await;
    if loses_data {
        semaphore.set_permits(PERMITS).await.unwrap();
    }

    // Six more grants for each job, which is as many as it has callers.
    run.wait_until_served(6).await;
    let promise = if loses_data {
        Promise::Progress
    } else {
        Promise::Exclusion
    };
    run.check(promise).await;

    // No permit was lost or gained.
    wait_until("all permits", SOON, async || {
        let counts = [semaphore.available_permits().await, semaphore.total_permits().await].map(Result::unwrap);
        if counts == [i64::from(PERMITS); 2] {
            Ok(())
        } else {
            Err(counts)
        }
    })
    .await;

    for keeper in &keepers {
        let report = keeper.close().await;
        assert!(report.unconfirmed.is_empty(), "{report:?}");
    }

    // A `PTTL` of -1 means that the key has no expiry.
    for key in server.keys().await {
        let ttl: i64 = server.query(cmd("PTTL").arg(&key)).await;
        let may_stay = key == SEMAPHORE || key.starts_with("redisson_lock_token");
        assert!(ttl != -1 || may_stay, "{key} stays for ever");
    }
}
