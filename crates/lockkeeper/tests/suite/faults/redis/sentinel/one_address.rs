//! The URL has one address that leads to several sentinels, as a Kubernetes Service does.

use std::net::SocketAddr;
use std::time::Instant;

use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Matcher, Proxy, RedisFeature, RedisServer, Relay, ReplicatedGroup, free_address, wait_until};
use redis::cmd;
use tokio::time::sleep;

use crate::fixture::sentinel::Epoch::{self, AfterFailover, BeforeFailover};
use crate::fixture::sentinel::{
    GET_MASTER, SOON, fixed_sentinel, questions, subscribed_keeper, wait_for_questions, wait_until_replicated,
};
use crate::fixture::{HOUR, ms};

/// One of three sentinels, which has noticed that it reaches neither of the others.
async fn cut_off_sentinel(master: &RedisServer, epoch: Epoch) -> RedisServer {
    let sentinel = fixed_sentinel(master.address(), epoch, &[free_address(), free_address()]);
    let setting = ["SET", MASTER_NAME, "down-after-milliseconds", "100"];
    let () = sentinel.query(cmd("SENTINEL").arg(&setting)).await;

    let mut connection = sentinel.connection().await;
    wait_until("the loss of the quorum", SOON, async || {
        let reply = cmd("SENTINEL")
            .arg("CKQUORUM")
            .arg(MASTER_NAME)
            .exec_async(&mut connection)
            .await;
        reply.is_err_and(|error| error.code() == Some("NOQUORUM"))
    })
    .await;
    sentinel
}

/// The other two sentinels, which reach each other.
struct Majority {
    sentinels: [RedisServer; 2],
    _link: Relay,
}

impl Majority {
    fn reporting(master: &RedisServer, epoch: Epoch) -> Self {
        let cut_off = free_address();
        let link = free_address();
        let first = fixed_sentinel(master.address(), epoch, &[link, cut_off]);
        let second = fixed_sentinel(master.address(), epoch, &[first.address(), cut_off]);
        Self {
            _link: Relay::between(link, second.address()),
            sentinels: [first, second],
        }
    }

    fn address(&self) -> SocketAddr {
        self.sentinels[0].address()
    }
}

#[derive(Clone, Copy, Debug)]
enum OldMaster {
    Dies,
    IsDemoted,
}

#[test(timed = [OldMaster::Dies], long = [OldMaster::IsDemoted], multi_thread)]
async fn a_keeper_leaves_a_sentinel_that_has_missed_the_failover(old_master: OldMaster) {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let old = &group.nodes()[0];
    let new = &group.nodes()[1];
    let stale = cut_off_sentinel(old, BeforeFailover).await;
    let informed = Majority::reporting(new, AfterFailover);
    let service = Proxy::start(stale.address());
    let keeper = subscribed_keeper([&service]).await;
    let guard = keeper.mutex("held").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    wait_until_replicated(&group, 1, "held").await;

    let () = new.query(cmd("REPLICAOF").arg(&["NO", "ONE"])).await;
    match old_master {
        OldMaster::Dies => old.kill(),
        OldMaster::IsDemoted => {
            old.query::<()>(cmd("REPLICAOF").arg("127.0.0.1").arg(new.address().port()))
                .await;
        }
    }
    service.set_upstream(informed.address());

    let free = keeper.mutex("free");
    drop(wait_until("a grant", SOON, async || free.try_lock().await).await);
    guard.unlock().await.unwrap();

    // Another subscription could lead back to the stale sentinel.
    let subscriptions = service.requests_of("SUBSCRIBE");
    wait_for_questions(&service, 1).await;
    assert_in_time!(
        service.requests_of("SUBSCRIBE") == subscriptions,
        "it has subscribed again"
    );
}

/// The servers after a partition that has cut the old master and its sentinel off. Keepers still reach all of them.
///
/// The lock `held` is held on the true master. The old one would grant it a second time.
struct Partition {
    old: RedisServer,
    stale: RedisServer,
    master: RedisServer,
    informed: Majority,
    _held: MutexGuard,
}

impl Partition {
    async fn start() -> Self {
        let old = RedisServer::start();
        let master = RedisServer::start();
        let holder = Keeper::connect(&master.url()).await.unwrap();
        Self {
            stale: cut_off_sentinel(&old, BeforeFailover).await,
            informed: Majority::reporting(&master, AfterFailover),
            _held: holder.mutex("held").lock().await.unwrap(),
            old,
            master,
        }
    }
}

/// Waits until the keeper uses the true master of a [`Partition`].
async fn wait_for_true_master(keeper: &Keeper) {
    let held = keeper.mutex("held");
    wait_until("the true master", SOON, async || {
        held.is_locked().await.unwrap_or(false)
    })
    .await;
}

/// Closes the keeper's connection to its sentinel, and leads the next ones to `sentinel`.
fn reroute(service: &Proxy, sentinel: SocketAddr) {
    service.set_upstream(sentinel);
    service.reset_all();
}

#[test(long, multi_thread)]
async fn a_slow_and_stale_sentinel_does_not_lead_a_keeper_back() {
    let partition = Partition::start().await;
    let service = Proxy::start(partition.stale.address());
    let keeper = subscribed_keeper([&service]).await;
    let lease = Lease::renewed(ms(3_000));
    let _renewed = keeper.mutex("renewed").lease(lease).lock().await.unwrap();

    let slow = service.on(Matcher::subscribers()).delay_requests(ms(900));
    service.set_upstream(partition.informed.address());
    partition.old.disconnect_clients().await;
    wait_for_true_master(&keeper).await;

    slow.remove();
    wait_for_questions(&service, 2).await;
    partition.master.disconnect_clients().await;

    let second = keeper.mutex("held").max_wait(ms(1_000)).lock().await;
    drop(second.expect_err("two holders"));
}

#[test(long, multi_thread)]
async fn a_keeper_asks_again_if_its_new_sentinel_pauses_after_the_subscription() {
    let partition = Partition::start().await;
    let service = Proxy::start(partition.stale.address());
    let keeper = subscribed_keeper([&service]).await;

    let next_connection = Matcher::subscribers().on_connection(service.connections() + 1);
    let pause = service.on(next_connection.containing(GET_MASTER)).hold_requests();
    reroute(&service, partition.informed.address());
    pause.fired().await;
    sleep(ms(2_400)).await;
    pause.release();

    wait_for_true_master(&keeper).await;
}

#[test(timed, multi_thread)]
async fn a_stale_sentinel_that_breaks_at_the_check_of_its_quorum_does_not_lead_a_keeper_back() {
    let partition = Partition::start().await;
    let service = Proxy::start(partition.informed.address());
    let keeper = subscribed_keeper([&service]).await;
    let before = service.connections();

    let check = Matcher::any().containing("CKQUORUM");
    service.on(check).times(u64::MAX).swallow_reply_then_reset();
    reroute(&service, partition.stale.address());
    wait_until("two attempts", SOON, async || service.connections() >= before + 2).await;
    partition.master.disconnect_clients().await;

    let second = keeper.mutex("held").max_wait(ms(500)).lock().await;
    drop(second.expect_err("two holders"));

    service.clear();
    service.set_upstream(partition.informed.address());
    drop(keeper.mutex("free").max_wait(SOON).lock().await.unwrap());
    assert_eq!(partition.old.calls("evalsha").await, 0);
}

/// Such a sentinel reaches its peers at once, but gets their news only within two seconds.
#[test(timed, multi_thread)]
async fn a_sentinel_that_has_just_restarted_does_not_lead_a_keeper_back() {
    let partition = Partition::start().await;
    let restarted = Majority::reporting(&partition.old, BeforeFailover);
    let service = Proxy::start(partition.informed.address());
    let keeper = subscribed_keeper([&service]).await;
    // This opens the callers' connection, which could not be opened later.
    drop(keeper.mutex("free").lock().await.unwrap());

    reroute(&service, restarted.address());
    wait_for_questions(&service, 2).await;

    let second = keeper.mutex("held").try_lock().await;
    assert_in_time!(matches!(second, Err(Error::Busy { .. })), "{second:?}");
}

#[test(long, multi_thread)]
async fn a_recreated_deployment_is_followed_although_its_epoch_is_lower() {
    let old = RedisServer::start();
    let master = RedisServer::start();
    let removed = Majority::reporting(&old, AfterFailover);
    let recreated = Majority::reporting(&master, BeforeFailover);
    let service = Proxy::start(removed.address());
    let keeper = subscribed_keeper([&service]).await;

    old.kill();
    reroute(&service, recreated.address());

    drop(keeper.mutex("free").max_wait(SOON).lock().await.unwrap());
}

/// Kills the master, and checks for longer than any delay that the keeper opens no connection to another sentinel.
async fn assert_keeper_stays_with(sentinel: SocketAddr, master: &RedisServer) {
    let service = Proxy::start(sentinel);
    let keeper = subscribed_keeper([&service]).await;
    let before = service.connections();
    let expected = questions(&service) + 8;

    master.kill();
    wait_until("further questions", SOON, async || {
        drop(keeper.inspect("a").await.unwrap_err());
        questions(&service) >= expected
    })
    .await;

    let opened = service.connections() - before;
    assert_in_time!(opened == 0, "{opened} connections");
}

#[test(long, multi_thread)]
async fn a_keeper_stays_with_a_sentinel_that_has_a_quorum() {
    let master = RedisServer::start();
    let informed = Majority::reporting(&master, BeforeFailover);

    assert_keeper_stays_with(informed.address(), &master).await;
}

#[test(long, multi_thread)]
async fn a_keeper_stays_with_a_sentinel_that_refuses_the_checks() {
    RedisFeature::SentinelUsers.require();
    let master = RedisServer::start();
    let sentinel = cut_off_sentinel(&master, BeforeFailover).await;
    let rules = ["SETUSER", "default", "-sentinel", "+sentinel|get-master-addr-by-name"];
    let () = sentinel.query(cmd("ACL").arg(&rules)).await;

    assert_keeper_stays_with(sentinel.address(), &master).await;
}

#[test(long, multi_thread)]
async fn callers_that_find_only_a_stale_sentinel_cause_few_connections() {
    let partition = Partition::start().await;
    let service = Proxy::start(partition.informed.address());
    let keeper = subscribed_keeper([&service]).await;
    let began = Instant::now();
    let before = service.connections();

    reroute(&service, partition.stale.address());
    partition.master.kill();
    drop(keeper.mutex("free").max_wait(ms(6_000)).lock().await.unwrap_err());

    // The first three stays end at once, and each later one lasts at least a second.
    let opened = service.connections() - before;
    let elapsed = began.elapsed();
    assert!(opened <= elapsed.as_secs() + 4, "{opened} connections in {elapsed:?}");
    wait_until("a single connection", SOON, async || service.open_connections() == 1).await;
}
