//! The host name of a `redis://` URL moves while the old master stays up, or lists two masters.
//!
//! The rules for moving are tested in `tests/redis_simulation/server/`.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper_testkit::one_replica::wait_for_confirmation;
use lockkeeper_testkit::{Authority, ManagedRedis, RedisServer, Relay, ReplicatedGroup, Restriction, wait_until};
use redis::{Cmd, cmd};
use tokio::time::{sleep, timeout};

use crate::connect::names_for_tests::{NEVER, delay_lookups, lookups_of, publish_addresses};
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
        authority.issue(&["client"]).parameters()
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

    let () = new.query(&follow(old)).await;
    assert!(locks_on(&keeper, old).await);
}

#[test(timed, multi_thread)]
async fn of_two_listed_masters_the_promoted_one_is_used() {
    const HOST: &str = "headless.moving.test";
    let split = Split::behind(HOST).await;

    publish_addresses(HOST, vec![split.old_master().address(), split.new_master().address()]);

    split.wait_for_loss().await;
    assert!(locks_on(&split.keeper, split.new_master()).await);
    let reports = Keeper::builder().diagnose(&format!("redis://{HOST}"), None).await;
    assert!(format!("{reports:?}").contains("several-servers"), "{reports:?}");
}

/// Its snapshot has the master's replication id, so it reports that as a promoted replica does.
#[test(timed, multi_thread)]
async fn a_listed_replica_that_restarts_as_a_master_is_not_followed() {
    const HOST: &str = "snapshot.moving.test";
    let master = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
    let replica = RedisServer::start();
    let () = replica.query(&follow(&master)).await;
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
    wait_for_standoff(&keeper, [master.address(), restarted.address()]).await;

    let () = restarted.query(&follow(&master)).await;
    assert!(locks_on(&keeper, &master).await);
    assert_eq!(guard.state(), HoldState::Held);
}

fn follow(master: &RedisServer) -> Cmd {
    cmd("REPLICAOF").arg(("127.0.0.1", master.address().port())).take()
}

async fn wait_for_standoff(keeper: &Keeper, masters: [SocketAddr; 2]) {
    let is_refused = async || {
        let tried = keeper.mutex("tried").try_lock().await;
        tried.inspect_err(|error| assert_names_both(error, masters)).is_err()
    };
    wait_until("the standoff", MOVES_WITHIN, is_refused).await;
}

/// Why the replication ids do not show a promotion.
#[derive(Clone, Copy, Debug)]
enum Obscurity {
    BacklogExpired,
    NoWriteSinceCopy,
}

#[test(stores = [Obscurity::BacklogExpired, Obscurity::NoWriteSinceCopy], multi_thread)]
async fn of_two_listed_masters_that_cannot_be_ordered_neither_is_used(obscurity: Obscurity) {
    let host = format!("{obscurity:?}.moving.test").to_lowercase();
    let [old, new] = [(); 2].map(|()| {
        let builder = RedisServer::builder().config("repl-diskless-sync-delay", "0");
        builder.config("repl-ping-replica-period", "3600").start()
    });

    // After an earlier replica, the copy is taken at an offset other than zero on every version.
    let earlier_replica = RedisServer::start();
    let () = earlier_replica.query(&follow(&old)).await;
    wait_for_confirmation(&old).await;
    let () = old.query(cmd("SET").arg(("written", 1))).await;
    drop(earlier_replica);
    let () = new.query(&follow(&old)).await;
    let has_copy = async || new.info_field("replication", "master_link_status").await == "up";
    wait_until("the copy", MOVES_WITHIN, has_copy).await;
    if matches!(obscurity, Obscurity::BacklogExpired) {
        wait_for_confirmation(&old).await;
        new.set_config("repl-backlog-ttl", "1").await;
    }
    promote(&new).await;
    let field = async |name| new.info_field("replication", name).await;
    let is_obscure = async || match obscurity {
        Obscurity::BacklogExpired => field("repl_backlog_active").await == "0",
        Obscurity::NoWriteSinceCopy => {
            field("second_repl_offset").await == field("repl_backlog_first_byte_offset").await
        }
    };
    wait_until("the ids to fail", MOVES_WITHIN, is_obscure).await;

    let earlier = keeper_on(&host, &old).await;

    let masters = [new.address(), old.address()];
    publish_addresses(&host, masters.into());
    let later = Keeper::connect_lazy(&format!("redis://{host}")).unwrap();
    assert_names_both(&later.mutex("seat").try_lock().await.unwrap_err(), masters);
    wait_for_standoff(&earlier, masters).await;

    let () = old.query(&follow(&new)).await;
    for keeper in [earlier, later] {
        assert!(locks_on(&keeper, &new).await);
    }
}

#[test(stores = ["", "/3"], multi_thread)]
async fn two_proxies_with_ids_of_their_own_are_one_master(database: &'static str) {
    let host = format!("proxies-{}.moving.test", database.len());
    let redis = ManagedRedis::start(Restriction::ChangingIds).await;
    let server = redis.servers().next().unwrap();
    let gateway = redis.url().trim_start_matches("redis://").parse().unwrap();
    let proxies = [(); 2].map(|()| Relay::start(gateway));
    publish_addresses(&host, proxies.iter().map(Relay::address).collect());
    let keeper = Keeper::connect(&format!("redis://{host}{database}")).await.unwrap();

    keeper.inspect("seat").await.unwrap();
    wait_for_lookups(&host, 1).await;
    assert_eq!(server.calls("pexpire").await, 0, "looking changes nothing");

    drop(keeper.mutex("seat").try_lock().await.unwrap());
    wait_for_lookups(&host, 1).await;
    drop(keeper.mutex("other").try_lock().await.unwrap());
    assert!(!server.keys().await.iter().any(|key| key.contains("probe")));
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
