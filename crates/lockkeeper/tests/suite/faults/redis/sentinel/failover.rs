//! Holds, waiters and grants across a failover.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Instant;

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Refusal};
use lockkeeper_testkit::{Proxy, RedisFeature, ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::ms;
use crate::fixture::sentinel::{SOON, has, keeper, soon, wait_until_replicated};

/// The master dies. A replicated hold is doubtful until the new master confirms it. Other holds are reported lost.
/// From redisson/redisson#775.
#[test(timed, multi_thread)]
async fn after_a_kill_holds_are_confirmed_or_reported_lost() {
    let group = ReplicatedGroup::builder().start().await;
    let holder = keeper(&group).await;
    let renewed = holder.mutex("renewed").lock().await.unwrap();
    let fixed = holder
        .mutex("fixed")
        .lease(Lease::fixed(ms(60_000)))
        .lock()
        .await
        .unwrap();
    let gone = holder.mutex("gone").lock().await.unwrap();
    let gone_fixed = holder
        .mutex("gone-fixed")
        .lease(Lease::fixed(ms(60_000)))
        .lock()
        .await
        .unwrap();

    for name in ["renewed", "fixed", "gone", "gone-fixed"] {
        for replica in [1, 2] {
            wait_until_replicated(&group, replica, name).await;
        }
    }
    let remaining_before = fixed.remaining();

    // Delete these keys on the replicas, as if replication had missed them.
    for replica in [1, 2] {
        let node = &group.nodes()[replica];
        node.query::<()>(cmd("CONFIG").arg("SET").arg("replica-read-only").arg("no"))
            .await;
        node.query::<()>(cmd("DEL").arg("gone").arg("gone-fixed")).await;
    }
    group.nodes()[0].kill();

    // The leases are far longer than this wait, so the loss is not due to expiry.
    for guard in [&gone, &gone_fixed] {
        assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    }

    for guard in [&renewed, &fixed] {
        wait_until("a confirmed hold", SOON, async || match guard.state() {
            HoldState::Held => Ok(()),
            other => Err(other),
        })
        .await;
    }
    assert!(
        fixed.remaining() <= remaining_before,
        "confirming a fixed lease does not lengthen it"
    );

    let promoted = group.wait_for_master_other_than(0).await;
    let other = keeper(&group).await;
    for name in ["renewed", "fixed"] {
        assert_matches!(other.mutex(name).try_lock().await, Err(Error::Busy { .. }));
    }
    let taken = soon("the lost lock", other.mutex("gone").lock()).await.unwrap();
    assert!(taken.token() > gone.token(), "tokens rise over a failover");

    renewed.unlock().await.unwrap();
    fixed.unlock().await.unwrap();
    assert!(!has(&group, promoted, "renewed").await);
    assert!(!has(&group, promoted, "fixed").await);
    assert_lost!(gone.unlock().await, LossReason::GoneOnServer);
    taken.unlock().await.unwrap();
}

/// A frozen master is replaced, resumes, and acts as a master for a while. Neither existing nor new keepers may
/// get a lock from it.
#[test(long, multi_thread)]
async fn an_old_master_that_comes_back_grants_nothing() {
    let group = ReplicatedGroup::builder().start().await;
    let first = keeper(&group).await;
    let second = keeper(&group).await;

    let guard = first.mutex("mine").lock().await.unwrap();
    for replica in [1, 2] {
        wait_until_replicated(&group, replica, "mine").await;
    }
    let grants_before = grants_written(&group, 0).await;

    group.nodes()[0].freeze();
    // This request stays in the frozen master's buffer until it resumes.
    let free = second.mutex("free");
    let under_way = tokio::spawn(async move { free.lock().await });
    let promoted = group.wait_for_master_other_than(0).await;
    let taken = soon("the lock", under_way).await.unwrap().unwrap();
    assert!(has(&group, promoted, "free").await, "granted by the new master");

    group.nodes()[0].thaw();
    let returned = Instant::now();
    let mut checks = 0;
    let third = keeper(&group).await;
    let mut grants = grants_written(&group, 0).await;

    // Sentinels demote the old master only after about ten seconds. From then on it also counts the grants that it
    // replicates. So each round reads the count first, and checks it only if the node is still a master afterwards.
    while group.masters_by_role().await.contains(&0) && returned.elapsed() < SOON {
        checks += 1;
        // The old master may only run the requests that were in its buffer during the freeze.
        let most_buffered = 2;
        assert!(
            grants <= grants_before + most_buffered,
            "{grants} after {grants_before}"
        );

        for keeper in [&first, &second, &third] {
            assert_matches!(keeper.mutex("mine").try_lock().await, Err(Error::Busy { .. }));
            let name = format!("new:{checks}");
            let new = soon("a new lock", keeper.mutex(&name).lock()).await.unwrap();
            assert!(has(&group, promoted, &name).await);
            new.unlock().await.unwrap();
        }

        grants = grants_written(&group, 0).await;
    }

    assert!(checks > 0, "the old master was demoted before the first check");
    assert_in_time!(returned.elapsed() < SOON, "the old master was not demoted");

    assert_eq!(guard.state(), HoldState::Held);
    guard.unlock().await.unwrap();
    taken.unlock().await.unwrap();
}

/// How many grants a node has written, judging by its calls of `HSET`.
async fn grants_written(group: &ReplicatedGroup, node: usize) -> u64 {
    let reported = wait_until("counters", SOON, async || {
        let reported: Option<String> = group.ask(node, cmd("INFO").arg("commandstats")).await;
        reported.ok_or("no answer")
    })
    .await;

    let calls = reported
        .split("cmdstat_hset:calls=")
        .nth(1)
        .and_then(|rest| rest.split(',').next());
    calls.map_or(0, |calls| calls.parse().expect("a number"))
}

/// The master is demoted by hand, so open connections get READONLY while sentinels still name it. The keeper
/// avoids it until it is a master again.
#[test(timed, multi_thread)]
async fn a_demotion_by_hand_is_noticed_on_open_connections() {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let holder = keeper(&group).await;
    let guard = holder.mutex("kept").lock().await.unwrap();
    wait_until_replicated(&group, 1, "kept").await;

    let source = group.nodes()[1].address();
    make_replica(&group, 0, source).await;
    let error = holder.mutex("free").try_lock().await.unwrap_err();
    let is_refusal = matches!(
        error,
        Error::Refused {
            refusal: Refusal::ReadOnly,
            ..
        }
    );
    assert!(is_refusal, "{error:?}");

    let free = holder.mutex("free");
    let free_lock_call = tokio::spawn(async move { free.max_wait(SOON).lock().await });
    group.nodes()[0]
        .query::<()>(cmd("REPLICAOF").arg("NO").arg("ONE"))
        .await;
    let free_guard = soon("the lock", free_lock_call).await.unwrap().unwrap();
    free_guard.unlock().await.unwrap();

    wait_until("a confirmed hold", SOON, async || guard.state() == HoldState::Held).await;
    guard.unlock().await.unwrap();
}

/// A demotion without sentinels, behind an address that moves to the new master. A reconnect finds that master.
#[test(stores, multi_thread)]
async fn an_address_that_moves_to_the_new_master_is_followed() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let proxy = Proxy::start(group.nodes()[0].address());
    let keeper = Keeper::connect(&proxy.url()).await.unwrap();
    let guard = keeper.mutex("kept").lock().await.unwrap();
    wait_until_replicated(&group, 1, "kept").await;

    group.nodes()[1]
        .query::<()>(cmd("REPLICAOF").arg("NO").arg("ONE"))
        .await;
    proxy.set_upstream(group.nodes()[1].address());
    make_replica(&group, 0, group.nodes()[1].address()).await;

    let free = soon("the lock", keeper.mutex("free").lock()).await.unwrap();
    assert!(has(&group, 1, "free").await);
    free.unlock().await.unwrap();
    guard.unlock().await.unwrap();
    assert!(!has(&group, 1, "kept").await);
}

/// Waiters must resubscribe too. The old master keeps their connections, but the new master skips waiters that are not
/// subscribed to it.
#[test(stores, multi_thread)]
async fn a_waiter_resubscribes_at_the_new_master_behind_the_same_address() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let proxy = Proxy::start(group.nodes()[0].address());
    let holder = Keeper::connect(&proxy.url()).await.unwrap();
    let waiter = Keeper::connect(&proxy.url()).await.unwrap();

    let guard = holder.mutex("kept").lock().await.unwrap();
    let mutex = waiter.mutex("kept");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    wait_until_replicated(&group, 1, "lockkeeper_queue:{kept}").await;

    let new = &group.nodes()[1];
    new.query::<()>(cmd("REPLICAOF").arg("NO").arg("ONE")).await;
    proxy.set_upstream(new.address());
    make_replica(&group, 0, new.address()).await;

    // The waiter subscribes to the lock's channel, and to its process's channel for hand-offs.
    wait_until("its subscriptions at the new master", SOON, async || {
        let channels = new.pubsub_channels().await;
        if channels.len() == 2 { Ok(()) } else { Err(channels) }
    })
    .await;

    guard.unlock().await.unwrap();
    let guard = soon("the lock", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

async fn make_replica(group: &ReplicatedGroup, node: usize, of: SocketAddr) {
    let mut command = cmd("REPLICAOF");
    command.arg(of.ip().to_string()).arg(of.port());
    group.nodes()[node].query::<()>(&command).await;
}

/// A master that lost its replicas may have been replaced. These settings make it stop granting.
#[test(long, multi_thread)]
async fn a_master_without_its_replicas_stops_granting() {
    RedisFeature::MinReplicasInScripts.require();
    let group = ReplicatedGroup::builder()
        .sentinels(0)
        .proxied_links()
        .config("min-replicas-to-write", "1")
        .config("min-replicas-max-lag", "1")
        .start()
        .await;

    // A keeper that would not notice a failover.
    let keeper = Keeper::connect(&group.nodes()[0].url()).await.unwrap();
    keeper.mutex("before").lock().await.unwrap().unlock().await.unwrap();

    group.cut_link(1);
    group.cut_link(2);
    let cut = Instant::now();
    let mut number = 0;
    wait_until("a master that refuses", SOON, async || {
        number += 1;
        match keeper.mutex(format!("after:{number}")).try_lock().await {
            Err(Error::Refused {
                refusal: Refusal::Durability,
                ..
            }) => Ok(()),
            other => Err(other.map(drop)),
        }
    })
    .await;

    // The server measures the lag in whole seconds, once a second.
    assert_in_time!(cut.elapsed() < ms(5_000), "{:?}", cut.elapsed());
    let error = keeper.mutex("late").try_lock().await.unwrap_err();
    assert_matches!(error, Error::Refused { .. });
}
