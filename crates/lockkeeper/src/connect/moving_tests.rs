//! The host name of a `redis://` URL moves while the old master stays up. The names are in the table of `tests.rs`.
//!
//! The rules for moving are tested in `tests/redis_simulation/server/host_names.rs`.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper_testkit::one_replica::wait_for_confirmation;
use lockkeeper_testkit::{Authority, RedisServer, Relay, ReplicatedGroup, wait_until};
use redis::cmd;
use tokio::time::{sleep, timeout};

use super::lookup_tests::{NEVER, delay_lookups};
use super::tests::{lookups_of, publish_addresses};
use crate::{Error, HoldState, Keeper, Lease, LossReason, MutexGuard};

/// Enough for three lookups, the move and its pause.
const MOVES_WITHIN: Duration = Duration::from_secs(16);

fn point(host: &str, server: &RedisServer) {
    publish_addresses(host, vec![server.address()]);
}

/// A keeper whose connections all lead to `server`.
async fn keeper_on(host: &str, server: &RedisServer) -> Keeper {
    point(host, server);
    let keeper = Keeper::connect(&format!("redis://{host}")).await.unwrap();
    assert!(locks_on(&keeper, server).await);
    keeper
}

async fn locks_on(keeper: &Keeper, server: &RedisServer) -> bool {
    let name = format!("probe:{}", fastrand::u64(..));
    let _guard = keeper.mutex(&name).max_wait(MOVES_WITHIN).lock().await.unwrap();
    server.query(cmd("EXISTS").arg(&name)).await
}

async fn wait_for_move(keeper: &Keeper, server: &RedisServer) {
    wait_until("the move", MOVES_WITHIN, async || locks_on(keeper, server).await).await;
}

async fn wait_for_lookups(host: &str, count: usize) {
    for _ in 0..count {
        let before = lookups_of(host);
        wait_until("a lookup", MOVES_WITHIN, async || lookups_of(host) > before).await;
    }
}

async fn promote(replica: &RedisServer) {
    let () = replica.query(cmd("REPLICAOF").arg(("NO", "ONE"))).await;
}

#[test(timed, multi_thread)]
async fn holders_and_waiters_follow_the_name_to_a_promoted_replica() {
    const HOST: &str = "promoted.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let keeper = keeper_on(HOST, old).await;
    let kept = keeper.mutex("kept").lock().await.unwrap();

    // The new master lacks all that follows.
    promote(new).await;
    let fixed = keeper.mutex("lost").lease(Lease::fixed(NEVER));
    let lost = fixed.lock().await.unwrap();
    let left_behind = Keeper::connect(&old.url()).await.unwrap();
    let _blocking = left_behind.mutex("awaited").lock().await.unwrap();
    let awaited = keeper.mutex("awaited").max_wait(MOVES_WITHIN * 2);
    let waiter = tokio::spawn(async move { awaited.lock().await });
    wait_until("a subscription", MOVES_WITHIN, async || {
        !old.pubsub_channels().await.is_empty()
    })
    .await;

    point(HOST, new);

    assert_eq!(timeout(MOVES_WITHIN, lost.lost()).await, Ok(LossReason::GoneOnServer));
    let _granted = waiter.await.unwrap().unwrap();
    assert!(new.query::<bool>(cmd("EXISTS").arg("awaited")).await);
    assert_eq!(kept.state(), HoldState::Held);
    assert!(locks_on(&keeper, new).await);
}

/// The keeper connects to the new address itself, but must still check the certificate for the name.
#[test(timed, multi_thread)]
async fn a_keeper_with_tls_follows_the_name() {
    const HOST: &str = "idle.moving.test";
    let authority = Authority::new();
    let identity = authority.issue(&[HOST]);
    let [old, new] = [(); 2].map(|()| RedisServer::builder().tls(&identity, &authority).start());
    publish_addresses(HOST, vec![old.tls_address()]);
    let url = format!(
        "rediss://{HOST}?tls-ca={}&{}",
        authority.file().display(),
        super::tests::identity(&authority)
    );
    let keeper = Keeper::connect(&url).await.unwrap();
    assert!(locks_on(&keeper, &old).await);

    publish_addresses(HOST, vec![new.tls_address()]);

    wait_for_move(&keeper, &new).await;
}

/// A master that stays up beside its promoted replica, and a keeper that has a hold which only the old one knows.
struct Split {
    group: ReplicatedGroup,
    keeper: Keeper,
    guard: MutexGuard,
}

impl Split {
    async fn behind(host: &str) -> Self {
        let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
        let keeper = keeper_on(host, &group.nodes()[0]).await;
        promote(&group.nodes()[1]).await;
        let guard = keeper.mutex("seat").lock().await.unwrap();
        Self { group, keeper, guard }
    }

    fn old_master(&self) -> &RedisServer {
        &self.group.nodes()[0]
    }

    fn new_master(&self) -> &RedisServer {
        &self.group.nodes()[1]
    }

    async fn wait_for_loss(&self) {
        assert_eq!(
            timeout(MOVES_WITHIN, self.guard.lost()).await,
            Ok(LossReason::GoneOnServer)
        );
    }
}

#[track_caller]
fn assert_names_both(error: &Error, masters: [SocketAddr; 2]) {
    for text in [&masters[0].to_string(), &masters[1].to_string(), "demote one"] {
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test(timed, multi_thread)]
async fn a_keeper_that_opens_a_connection_after_the_move_pauses_too() {
    const HOST: &str = "unused.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let holder = keeper_on(HOST, &group.nodes()[0]).await;
    let unused = Keeper::connect(&format!("redis://{HOST}")).await.unwrap();
    promote(&group.nodes()[1]).await;
    let guard = holder.mutex("seat").lock().await.unwrap();

    point(HOST, &group.nodes()[1]);
    let _second = unused.mutex("seat").max_wait(MOVES_WITHIN).lock().await.unwrap();

    assert_in_time!(guard.state() == HoldState::Lost(LossReason::GoneOnServer));
}

#[test(timed, multi_thread)]
async fn a_refused_connection_does_not_lead_back_to_the_old_master() {
    const HOST: &str = "stale.moving.test";
    let split = Split::behind(HOST).await;
    let new_master = Relay::start(split.new_master().address());
    publish_addresses(HOST, vec![new_master.address()]);
    split.wait_for_loss().await;
    assert!(locks_on(&split.keeper, split.new_master()).await);

    point(HOST, split.old_master());
    new_master.refuse_connections(3);
    new_master.cut();

    let mutex = split.keeper.mutex("other").max_wait(Duration::from_secs(3));
    let error = mutex.lock().await.unwrap_err();
    assert_names_both(&error, [split.old_master().address(), new_master.address()]);
}

#[test(timed, multi_thread)]
async fn a_name_that_alternates_is_followed() {
    const HOST: &str = "alternating.moving.test";
    let split = Split::behind(HOST).await;

    let alternating = async {
        for master in [split.new_master(), split.old_master()].into_iter().cycle().take(10) {
            point(HOST, master);
            sleep(Duration::from_secs(3)).await;
        }
    };
    tokio::select! {
        biased;
        () = alternating => unreachable!("the wait for the loss is shorter"),
        () = split.wait_for_loss() => {}
    }
}

/// This keeper has never been on the old master, so only the servers can tell which is the newer one.
#[test(timed, multi_thread)]
async fn a_name_that_moves_back_ends_the_holds_and_stops_the_locks_until_a_demotion() {
    const HOST: &str = "returning.moving.test";
    let split = Split::behind(HOST).await;
    let (old, new) = (split.old_master(), split.new_master());
    let keeper = keeper_on(HOST, new).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    point(HOST, old);

    let Ok(LossReason::RenewalFailed(error)) = timeout(MOVES_WITHIN, guard.lost()).await else {
        panic!("{:?}", guard.state())
    };
    assert_names_both(&error, [old.address(), new.address()]);
    let error = keeper.mutex("other").try_lock().await.unwrap_err();
    assert_names_both(&error, [old.address(), new.address()]);

    let () = new
        .query(cmd("REPLICAOF").arg(("127.0.0.1", old.address().port())))
        .await;
    assert!(locks_on(&keeper, old).await);
}

#[test(timed, multi_thread)]
async fn of_two_listed_masters_the_promoted_one_is_used() {
    const HOST: &str = "headless.moving.test";
    let split = Split::behind(HOST).await;

    publish_addresses(HOST, vec![split.old_master().address(), split.new_master().address()]);

    split.wait_for_loss().await;
    assert!(locks_on(&split.keeper, split.new_master()).await);
    #[cfg(feature = "doctor")]
    {
        let reports = Keeper::builder().diagnose(&format!("redis://{HOST}"), None).await;
        assert!(format!("{reports:?}").contains("several-servers"), "{reports:?}");
    }
}

/// Its snapshot has the master's replication id, so it reports that as a promoted replica does.
#[test(timed, multi_thread)]
async fn a_listed_replica_that_restarts_as_a_master_is_not_followed() {
    const HOST: &str = "snapshot.moving.test";
    let master = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
    let replica = RedisServer::start();
    let () = replica
        .query(cmd("REPLICAOF").arg(("127.0.0.1", master.address().port())))
        .await;
    wait_for_confirmation(&master).await;
    let keeper = keeper_on(HOST, &master).await;
    let has_followed = async || replica.info_field("replication", "master_repl_offset").await != "0";
    wait_until("a replicated write", MOVES_WITHIN, has_followed).await;
    let () = replica.query(&cmd("SAVE")).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    replica.kill();
    let restarted = RedisServer::builder()
        .config("dir", &replica.folder().to_string_lossy())
        .start();
    assert_ne!(restarted.keys().await, [""; 0], "it has loaded the snapshot");
    publish_addresses(HOST, vec![restarted.address(), master.address()]);
    wait_for_lookups(HOST, 2).await;

    assert!(locks_on(&keeper, &master).await);
    assert_eq!(guard.state(), HoldState::Held);
}

#[test(timed, multi_thread)]
async fn a_lookup_that_hangs_changes_nothing() {
    const HOST: &str = "hanging.moving.test";
    let server = RedisServer::start();
    let keeper = keeper_on(HOST, &server).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    delay_lookups(HOST, NEVER);
    wait_for_lookups(HOST, 1).await;
    let lookups = lookups_of(HOST);
    sleep(Duration::from_secs(3)).await;

    assert!(locks_on(&keeper, &server).await);
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(lookups_of(HOST), lookups, "each hanging lookup blocks a thread");
}
