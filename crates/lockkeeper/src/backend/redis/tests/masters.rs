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
use crate::{DetachedHold, Error, HoldState, Keeper, Lease, LossReason, MutexGuard};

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
    for text in [&masters[0].to_string(), &masters[1].to_string(), "two masters"] {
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

/// A master whose replica has restarted as a master, and a keeper that has had a hold since before.
struct Usurpation {
    master: RedisServer,
    usurper: RedisServer,
    keeper: Keeper,
    guard: MutexGuard,
    detached: DetachedHold,
    _folder: RedisServer,
}

/// What the replica finds when it restarts. A snapshot has the master's replication id, as a promoted replica does.
#[derive(Clone, Copy, Debug)]
enum Snapshot {
    None,
    FirstCopy,
    /// Afterwards, clients write more than its backlog holds.
    Later,
}

impl Usurpation {
    /// The name lists the former replica first.
    async fn behind(host: &str, snapshot: Snapshot) -> Self {
        let master = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
        let replica = RedisServer::start();
        let () = replica.query(&follow(&master)).await;
        wait_for_confirmation(&master).await;
        let keeper = keeper_on(host, &master).await;
        if let Snapshot::Later = snapshot {
            let () = replica.query(&cmd("SAVE")).await;
        }
        let guard = keeper.mutex("held").lock().await.unwrap();
        let detached = keeper.mutex("detached").lock().await.unwrap();
        let detached = detached.detach(Duration::from_hours(1)).await.unwrap();

        // An uptime has whole seconds.
        sleep(Duration::from_millis(2_100)).await;
        replica.kill();
        let usurper = match snapshot {
            Snapshot::None => RedisServer::start(),
            _ => (RedisServer::builder().config("dir", &replica.folder().to_string_lossy())).start(),
        };
        if let Snapshot::Later = snapshot {
            let () = usurper.query(cmd("SET").arg(("large", vec![0_u8; 2 << 20]))).await;
            let () = usurper.query(cmd("SET").arg(("large", vec![1_u8; 2 << 20]))).await;
        }

        publish_addresses(host, vec![usurper.address(), master.address()]);
        Self {
            master,
            usurper,
            keeper,
            guard,
            detached,
            _folder: replica,
        }
    }

    fn addresses(&self) -> [SocketAddr; 2] {
        [self.master.address(), self.usurper.address()]
    }
}

#[test(timed = [Snapshot::FirstCopy, Snapshot::Later], multi_thread)]
async fn a_listed_replica_that_restarts_as_a_master_is_not_followed(snapshot: Snapshot) {
    let host = format!("{snapshot:?}.moving.test").to_lowercase();
    let servers = Usurpation::behind(&host, snapshot).await;
    if matches!(snapshot, Snapshot::Later) && !servers.master.version().at_least(7, 0) {
        // Such a server has no evidence of its past.
        return;
    }

    let later = Keeper::connect_lazy(&format!("redis://{host}")).unwrap();
    assert_names_both(&later.mutex("held").try_lock().await.unwrap_err(), servers.addresses());
    wait_for_lookups(&host, 4).await;
    assert!(locks_on(&servers.keeper, &servers.master).await);

    let () = servers.usurper.query(&follow(&servers.master)).await;
    assert!(locks_on(&later, &servers.master).await);
    assert_eq!(servers.guard.state(), HoldState::Held);
}

#[test(timed, multi_thread)]
async fn a_new_process_beside_an_empty_master_reads_nothing_and_releases_later() {
    const HOST: &str = "empty.moving.test";
    let servers = Usurpation::behind(HOST, Snapshot::None).await;
    let new_process = || Keeper::connect_lazy(&format!("redis://{HOST}")).unwrap();

    let short = new_process().mutex("detached").max_wait(Duration::from_secs(1));
    for error in [
        new_process().inspect("held").await.unwrap_err(),
        new_process().mutex("held").is_locked().await.unwrap_err(),
        new_process().scan("*").unwrap().next().await.unwrap_err(),
        short.release(&servers.detached).await.unwrap_err(),
    ] {
        assert_names_both(&error, servers.addresses());
    }

    let demoting = async {
        sleep(Duration::from_secs(1)).await;
        let () = servers.usurper.query(&follow(&servers.master)).await;
    };
    let mutex = new_process().mutex("detached");
    tokio::join!(mutex.release(&servers.detached), demoting).0.unwrap();
    assert!(!servers.master.query::<bool>(cmd("EXISTS").arg("detached")).await);
}

#[test(timed, multi_thread)]
async fn an_old_master_that_returns_causes_no_second_outage() {
    const HOST: &str = "sentinel.moving.test";
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let keeper = keeper_on(HOST, old).await;
    publish_addresses(HOST, vec![old.address(), new.address()]);

    old.kill();
    wait_for_move(&keeper, new).await;
    // The sentinels would demote it soon, and perhaps before the keeper's next lookup.
    group.sentinels().iter().for_each(RedisServer::kill);
    old.restart_empty();

    for _ in 0..3 {
        wait_for_lookups(HOST, 1).await;
        drop(keeper.mutex("tried").try_lock().await.unwrap());
    }
    assert_eq!(old.info_field("replication", "role").await, "master");
}

#[test(stores = [false, true], multi_thread)]
async fn two_masters_grant_nothing_if_the_probe_is_forbidden(allows_names: bool) {
    let host = format!("forbidden-{allows_names}.moving.test");
    let servers = [(); 2].map(|()| RedisServer::start());
    let keys = if allows_names { "~seat*" } else { "~seat" };
    for server in &servers {
        let rules = ["SETUSER", "default", "resetkeys", keys, "~lockkeeper_[^p]*"];
        let () = server.query(cmd("ACL").arg(&rules)).await;
    }
    let masters = servers.each_ref().map(RedisServer::address);
    publish_addresses(&host, masters.into());
    let keeper = Keeper::connect(&format!("redis://{host}")).await.unwrap();

    let read = keeper.inspect("seat").await.unwrap_err();
    let acquired = keeper.mutex("seat").try_lock().await.unwrap_err();

    for (error, names_permission) in [(read, true), (acquired, !allows_names)] {
        assert_names_both(&error, masters);
        assert_eq!(error.to_string().contains("~lockkeeper_probe:*"), names_permission);
    }
}

#[test(stores, multi_thread)]
async fn two_masters_that_refuse_writes_answer_no_reads() {
    const HOST: &str = "refusing.moving.test";
    let servers = [(); 2].map(|()| RedisServer::builder().config("min-replicas-to-write", "1").start());
    let masters = servers.each_ref().map(RedisServer::address);
    publish_addresses(HOST, masters.into());

    let keeper = Keeper::connect_lazy(&format!("redis://{HOST}")).unwrap();

    assert_names_both(&keeper.inspect("seat").await.unwrap_err(), masters);
}

#[test(timed, multi_thread)]
async fn a_short_wait_gets_a_free_lock_beside_a_silent_address() {
    const HOST: &str = "silent.moving.test";
    let (server, silent) = (
        RedisServer::start(),
        std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    publish_addresses(HOST, vec![server.address(), silent.local_addr().unwrap()]);

    for wait in [500, 1_000].map(Duration::from_millis) {
        let keeper = Keeper::connect_lazy(&format!("redis://{HOST}")).unwrap();
        let locked = keeper.mutex(format!("{wait:?}")).max_wait(wait).lock().await;
        assert_in_time!(locked.is_ok(), "{locked:?}");
    }
}

fn follow(master: &RedisServer) -> Cmd {
    cmd("REPLICAOF").arg(("127.0.0.1", master.address().port())).take()
}

/// A master forgets its former id an hour after its last replica has left.
#[test(stores, multi_thread)]
async fn of_two_listed_masters_that_cannot_be_ordered_neither_is_used() {
    const HOST: &str = "expired.moving.test";
    let [old, new] = [(); 2].map(|()| RedisServer::builder().config("repl-diskless-sync-delay", "0").start());
    let () = new.query(&follow(&old)).await;
    wait_for_confirmation(&old).await;
    new.set_config("repl-backlog-ttl", "1").await;
    promote(&new).await;
    let has_forgotten = async || new.info_field("replication", "repl_backlog_active").await == "0";
    wait_until("the ids to fail", MOVES_WITHIN, has_forgotten).await;
    let earlier = keeper_on(HOST, &old).await;

    let masters = [new.address(), old.address()];
    publish_addresses(HOST, masters.into());
    let later = Keeper::connect_lazy(&format!("redis://{HOST}")).unwrap();
    assert_names_both(&later.mutex("seat").try_lock().await.unwrap_err(), masters);
    let is_refused = async || {
        let tried = earlier.mutex("tried").try_lock().await;
        tried.inspect_err(|error| assert_names_both(error, masters)).is_err()
    };
    wait_until("the standoff", MOVES_WITHIN, is_refused).await;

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
    let reports = Keeper::builder()
        .diagnose(&format!("redis://{host}{database}"), None)
        .await;
    assert!(!format!("{reports:?}").contains("several-servers"), "{reports:?}");

    drop(keeper.mutex("seat").try_lock().await.unwrap());
    wait_for_lookups(&host, 1).await;
    drop(keeper.mutex("other").try_lock().await.unwrap());
    assert!(!server.keys().await.iter().any(|key| key.contains("probe")));
}

#[test(stores, multi_thread)]
async fn a_new_process_releases_through_two_proxies_although_the_usual_probe_is_forbidden() {
    const HOST: &str = "restricted.moving.test";
    let redis = ManagedRedis::start(Restriction::ChangingIds).await;
    let rules = ["SETUSER", "default", "resetkeys", "~*seat*", "~lockkeeper_[^p]*"];
    let () = redis.servers().next().unwrap().query(cmd("ACL").arg(&rules)).await;
    let gateway = redis.url().trim_start_matches("redis://").parse().unwrap();
    let proxies = [(); 2].map(|()| Relay::start(gateway));
    publish_addresses(HOST, proxies.iter().map(Relay::address).collect());
    let seat = async || Keeper::connect(&format!("redis://{HOST}")).await.unwrap().mutex("seat");

    let guard = seat().await.lock().await.unwrap();
    let detached = guard.detach(Duration::from_hours(1)).await.unwrap();

    seat().await.release(&detached).await.unwrap();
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
