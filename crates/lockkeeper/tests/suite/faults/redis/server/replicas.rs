//! One address that leads now to the master and now to a replica, as a load balancer's does.

use std::assert_matches;
use std::fmt::Debug;

use futures_util::FutureExt;
use lockkeeper::{Effect, Error, Keeper, Layout, Lease, Refusal};
use lockkeeper_testkit::{RedisServer, free_address, wait_until};
use redis::cmd;

use crate::fixture::proxied_redis::locking;
use crate::fixture::{HOUR, ProxiedRedis, SOON, hour, hourly, runs, soon, succeeding};

/// Makes a server a replica that keeps its data, and never catches up.
async fn demote(server: &RedisServer) {
    let () = server
        .query(cmd("REPLICAOF").arg("127.0.0.1").arg(free_address().port()))
        .await;
}

/// Starts an empty replica, and leads the proxy's new connections there.
async fn divert(redis: &ProxiedRedis) -> RedisServer {
    let replica = RedisServer::start();
    demote(&replica).await;
    redis.proxy().set_upstream(replica.address());
    replica
}

/// A keeper whose connections lead to a replica. Those that it opens later reach the master.
async fn keeper_on_replica(redis: &ProxiedRedis) -> (Keeper, RedisServer) {
    let replica = divert(redis).await;
    let keeper = Keeper::connect(&redis.proxy().url()).await.unwrap();
    assert!(!keeper.inspect("any").await.unwrap().is_held());

    redis.proxy().set_upstream(redis.server().address());
    (keeper, replica)
}

fn assert_refused<T: Debug>(result: Result<T, Error>) {
    let error = result.unwrap_err();
    assert_matches!(
        error,
        Error::Refused {
            refusal: Refusal::ReadOnly,
            ..
        }
    );
    assert!(error.is_retryable());
    assert_eq!(error.effect(), Effect::None);
    assert!(error.to_string().contains("redis+sentinel://"), "{error}");
}

#[test(wire, multi_thread)]
async fn calls_that_only_read_get_the_masters_data() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let direct = Keeper::connect(&redis.server().url()).await.unwrap();
    let _term = direct.election("leader").campaign().await.unwrap();
    assert!(runs(&hourly(&direct, "job")).await.unwrap());

    // The replica is empty, so only the master knows the leader and the job's mark.
    let (keeper, _replica) = keeper_on_replica(&redis).await;
    assert!(keeper.election("leader").leader().await.unwrap().is_some());

    let (keeper, replica) = keeper_on_replica(&redis).await;
    let scripts = replica.calls("evalsha").await;
    assert!(!runs(&hourly(&keeper, "job")).await.unwrap());
    assert_eq!(replica.calls("evalsha").await, scripts);
}

/// Without the master's mark, the loop would take the job for a new one, and wait for the next scheduled time.
#[test(wire, multi_thread)]
async fn a_repeated_job_catches_up_by_the_masters_mark() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let direct = redis.cold().await;
    assert!(runs(&hourly(&direct, "job")).await.unwrap());
    let (keeper, _replica) = keeper_on_replica(&redis).await;

    // The work closes the keeper, which ends the loop after one run.
    let job = keeper.job("job").once_per(HOUR);
    let one_run = job.repeat(|_| succeeding(keeper.close().map(drop)));
    soon("the missed run", one_run).await.unwrap();

    assert!(direct.inspect("job").await.unwrap().mark > Some(hour(0)));
}

#[test(wire, multi_thread)]
async fn any_mutex_finds_the_name_that_is_free_on_the_master() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let names: Vec<_> = (0..50).map(|number| format!("worker:{number}")).collect();
    let replica = RedisServer::start();

    // All names are held on the replica, and all but one on the master.
    for name in &names {
        for server in [redis.server(), &replica] {
            let () = server.query(cmd("HSET").arg((name, "other:1", 1))).await;
        }
    }
    let () = redis.ask(cmd("DEL").arg("worker:7")).await;

    demote(&replica).await;
    redis.proxy().set_upstream(replica.address());
    // The names are read on the background connection. A scan opens it, and a refused write would replace it.
    let builder = Keeper::builder().record_process(false);
    let keeper = builder.connect(&redis.proxy().url()).await.unwrap();
    keeper.scan("nothing").unwrap().next().await.unwrap();
    redis.proxy().set_upstream(redis.server().address());

    let guard = keeper.any_mutex(&names).try_lock().await.unwrap();

    assert_eq!(guard.name(), "worker:7");
}

#[test(wire, multi_thread)]
async fn a_replica_serves_only_inspections_until_it_is_promoted() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let replica = divert(&redis).await;
    let keeper = Keeper::connect(&redis.proxy().url()).await.unwrap();

    assert_refused(keeper.optimistic().unwrap().update(&["stock"], |_, _| ()).await);
    assert_refused(keeper.force_unlock("a").await);
    let found = keeper.inspect("a").await.unwrap();
    assert_refused(keeper.force_unlock_inspected(&found).await);

    let () = replica.query(cmd("REPLICAOF").arg("NO").arg("ONE")).await;
    drop(keeper.mutex("a").try_lock().await.unwrap());
}

/// The master does not see a replica's subscribers, and would skip the waiter in each hand-off.
#[test(wire, multi_thread)]
async fn a_waiter_subscribes_on_the_master() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let direct = Keeper::connect(&redis.server().url()).await.unwrap();
    let guard = direct.mutex("a").lock().await.unwrap();
    let keeper = redis.behind_proxy().await;
    assert!(keeper.inspect("a").await.unwrap().is_held());

    // The waiter's signal connection reaches the replica first. Its handshake shows there as a call of `TIME`.
    let replica = divert(&redis).await;
    let waiting = locking(&keeper.mutex("a"));
    wait_until("a handshake", SOON, async || replica.calls("time").await > 0).await;
    redis.proxy().set_upstream(redis.server().address());

    wait_until("a subscription", SOON, async || {
        !redis.server().pubsub_channels().await.is_empty()
    })
    .await;
    drop(guard);
    drop(soon("the lock", waiting).await.unwrap().unwrap());
}

/// Otherwise a job could get its lock from the new master, and read its mark from the old one.
#[test(wire, multi_thread)]
async fn a_demotion_that_one_connection_meets_replaces_the_others() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.behind_proxy().await;
    let guard = keeper.mutex("a").lease(Lease::fixed(HOUR)).lock().await.unwrap();
    let promoted = RedisServer::start();
    let direct = Keeper::connect(&promoted.url()).await.unwrap();
    let _term = direct.election("leader").campaign().await.unwrap();

    demote(redis.server()).await;
    redis.proxy().set_upstream(promoted.address());
    let connections = redis.proxy().connections();
    // The release of a dropped guard takes the background connection.
    drop(guard);
    wait_until("a new connection", SOON, async || {
        redis.proxy().connections() > connections
    })
    .await;

    // This read uses another connection than the release. Only the promoted server knows the leader.
    assert!(keeper.election("leader").leader().await.unwrap().is_some());
}
