//! Loses each reply of a procedure in turn. A first run counts the replies. The procedure then runs once more for each
//! reply, and that reply is lost.
//!
//! Leases and sessions outlast the test, so no expiry hides what a procedure leaves behind. etcd's move to a new lease
//! needs an election, and is in `session/etcd/members.rs`.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, HoldState, Keeper, LatchEnd, Lease};
use lockkeeper_testkit::{
    Ensemble, LossyRelay, Matcher, PostgresServer, Proxy, RedisCluster, RedisServer, ReplicatedGroup, Store, real_time,
    wait_until,
};
use redis::cmd;

use crate::fixture::{LONG_TIMEOUT, hour, hourly, runs};

/// How many runs are under way at once. Most of a run is the pause before a retry.
const ROUTES: usize = 12;

const LONG: Duration = Duration::from_mins(10);
const LEASE: Lease = Lease::renewed(LONG);

#[derive(Clone, Copy, Debug)]
enum Procedure {
    Mutex,
    Waiting,
    MultiMutex,
    Conversion,
    Permits,
    Job,
    Latch,
    Barrier,
}

const ALL: [Procedure; 8] = {
    use Procedure::*;
    [Mutex, Waiting, MultiMutex, Conversion, Permits, Job, Latch, Barrier]
};

impl Procedure {
    /// Only `keeper` loses a reply.
    async fn run(self, keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
        match self {
            Self::Mutex => use_mutex(keeper, other, name).await,
            Self::Waiting => wait_for_fair_mutex(keeper, other, name).await,
            Self::MultiMutex => use_multi_mutex(keeper, other, name).await,
            Self::Conversion => downgrade_and_upgrade(keeper, other, name).await,
            Self::Permits => use_permits(keeper, other, name).await,
            Self::Job => run_job(keeper, other, name).await,
            Self::Latch => use_latch(keeper, other, name).await,
            Self::Barrier => use_barrier(keeper, other, name).await,
        }
    }
}

async fn use_mutex(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let rival = other.mutex(name).lease(LEASE).max_wait(LONG_TIMEOUT);
    let guard = keeper.mutex(name).lease(LEASE).lock().await?;
    assert_matches!(rival.try_lock().await, Err(Error::Busy { .. }));

    // Unlike the other calls, this one leaves the retry to its caller.
    if guard.extend(LONG).await.is_err() {
        guard.extend(LONG).await?;
    }

    guard.unlock().await?;
    rival.lock().await?.unlock().await?;
    Ok(())
}

async fn wait_for_fair_mutex(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let rival = other.mutex(name).lease(LEASE).max_wait(LONG_TIMEOUT);
    let held = rival.lock().await?;
    let mutex = keeper.fair_mutex(name).lease(LEASE);
    let token = held.token();

    let unlock_once_queued = async {
        let is_queued = async || other.inspect(name).await.is_ok_and(|found| !found.waiting.is_empty());
        wait_until("the waiter", LONG_TIMEOUT, is_queued).await;
        held.unlock().await
    };
    let (guard, _) = tokio::try_join!(mutex.lock(), unlock_once_queued)?;
    assert!(guard.token() > token);

    guard.unlock().await?;
    rival.lock().await?.unlock().await?;
    Ok(())
}

async fn use_multi_mutex(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let names = [name.to_owned(), format!("{name}a"), format!("{name}b")];
    let guard = keeper.multi_lock(&names).lease(LEASE).lock().await?;
    for name in &names {
        assert_matches!(other.mutex(name).try_lock().await, Err(Error::Busy { .. }));
    }

    guard.unlock().await?;
    for name in &names {
        other.mutex(name).lock().await?.unlock().await?;
    }
    Ok(())
}

async fn downgrade_and_upgrade(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let reader = keeper.rwlock(name).lease(LEASE).write().await?.downgrade().await?;
    let writer = reader.try_upgrade().await?;
    assert_matches!(other.rwlock(name).try_read().await, Err(Error::Busy { .. }));

    writer.unlock().await?;
    other.rwlock(name).write().await?.unlock().await?;
    Ok(())
}

async fn use_permits(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let semaphore = keeper.semaphore(name).lease(LEASE);
    let observed = other.semaphore(name);
    semaphore.add_permits(5).await?;

    // Draining takes the three free permits away, so only the two held ones come back.
    let permits = semaphore.acquire_many(2).await?;
    assert_eq!(semaphore.drain_permits().await?, 3);
    assert_eq!(observed.acquired_permits().await?, 2);

    permits.unlock().await?;
    assert_eq!(observed.available_permits().await?, 2);
    Ok(())
}

async fn run_job(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    assert!(runs(&hourly(keeper, name).lease(LEASE)).await?);
    assert!(!runs(&hourly(other, name)).await?);
    assert_eq!(other.inspect(name).await?.mark, Some(hour(0)));
    Ok(())
}

async fn use_latch(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let latch = keeper.latch(name);
    let observed = other.latch(name);
    assert!(latch.try_set_count(2).await?);

    assert_eq!(latch.count_down().await?, 1);
    assert_eq!(observed.count().await?, 1);

    let (end, _) = tokio::try_join!(latch.wait(), observed.count_down())?;
    assert_eq!(end, LatchEnd::Open);
    Ok(())
}

async fn use_barrier(keeper: &Keeper, other: &Keeper, name: &str) -> Result<(), Error> {
    let first = keeper.barrier(name, 2).lease(LEASE);
    let second = other.barrier(name, 2).lease(LEASE);

    let arrive_second = async {
        wait_until("the arrival", LONG_TIMEOUT, async || {
            matches!(second.waiting().await, Ok(1))
        })
        .await;
        second.wait().await
    };
    let (first, second) = tokio::try_join!(first.wait(), arrive_second)?;

    assert_eq!(first.round, second.round);
    assert_eq!(first.index, 0);
    assert_eq!(second.index, 1);
    Ok(())
}

/// What stands between a keeper and its servers.
enum Network {
    Session(LossyRelay),
    /// All servers lose their reply with the same number, because a quorum would not notice the loss of one.
    Redis(Vec<Proxy>),
}

impl Network {
    /// Loses the reply with this number, counted from now. Zero loses none.
    fn lose_reply(&self, number: u64) {
        match self {
            Self::Session(relay) => relay.lose_reply(number),
            Self::Redis(proxies) => {
                for proxy in proxies {
                    proxy.clear();
                    proxy.clear_log();
                    if number > 0 {
                        proxy.on(Matcher::any()).nth(number).swallow_reply_then_reset();
                    }
                }
            }
        }
    }

    fn replies(&self) -> u64 {
        match self {
            Self::Session(relay) => relay.replies(),
            Self::Redis(proxies) => proxies.iter().map(|proxy| proxy.log().len() as u64).max().unwrap(),
        }
    }
}

/// A URL, and the network that it leads through.
struct Route {
    url: String,
    network: Network,
}

/// Runs a procedure, loses its reply number `lost`, and returns how many replies it got. Zero loses none.
///
/// The keeper is new, so all runs get the same replies up to the lost one. Its other hold must survive.
async fn run_losing(lost: u64, procedure: Procedure, Route { url, network }: &Route, other: &Keeper) -> u64 {
    let name = format!("{procedure:?}-{lost}");
    network.lose_reply(0);
    let keeper = Keeper::connect(url).await.unwrap();
    let bystander = keeper.mutex(format!("beside {name}")).lease(LEASE);
    let bystander = bystander.lock().await.unwrap();

    network.lose_reply(lost);
    let result = real_time::timeout(LONG_TIMEOUT, procedure.run(&keeper, other, &name)).await;
    assert_matches!(result, Ok(Ok(())), "{name}");
    let replies = network.replies();

    assert!(!matches!(bystander.state(), HoldState::Lost(_)), "{name}");
    bystander.unlock().await.unwrap();
    keeper.close().await;
    replies
}

/// Counts the replies of each procedure, and then loses each of them in a run of its own. The routes share the runs.
async fn lose_each_reply(procedures: &[Procedure], routes: &[Route], direct_url: &str) {
    let other = Keeper::connect(direct_url).await.unwrap();

    let mut runs = Vec::new();
    for &procedure in procedures {
        let replies = run_losing(0, procedure, &routes[0], &other).await;
        note!("{procedure:?}: {replies} replies");
        assert!(replies >= 2);
        runs.extend((1..=replies).map(|lost| (lost, procedure)));
    }

    // The routes run in parallel, and the runs are dealt out to them in turn.
    join_all(routes.iter().enumerate().map(async |(index, route)| {
        for &(lost, procedure) in runs.iter().skip(index).step_by(routes.len()) {
            run_losing(lost, procedure, route, &other).await;
        }
    }))
    .await;
}

async fn in_sessions(store: Store) {
    let ensemble = Ensemble::shared(store).await;
    let path = ensemble.fresh_root() + "?connect-timeout=20s";
    let routes = join_all((0..ROUTES).map(async |_| {
        let relay = ensemble.lossy_relay(0).await;
        Route {
            url: ensemble.url_of(&[relay.address()]) + &path,
            network: Network::Session(relay),
        }
    }));

    lose_each_reply(&ALL, &routes.await, &(ensemble.url() + &path)).await;
}

/// Routes through a proxy for each server. `url_of` gets their addresses, separated by commas.
fn proxied(servers: &[RedisServer], url_of: impl Fn(String) -> String) -> Vec<Route> {
    let route = |_| {
        let proxies: Vec<_> = servers.iter().map(|server| Proxy::start(server.address())).collect();
        let addresses: Vec<_> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
        Route {
            url: url_of(addresses.join(",")),
            network: Network::Redis(proxies),
        }
    };
    (0..ROUTES).map(route).collect()
}

#[test(long, multi_thread)]
async fn on_etcd() {
    in_sessions(Store::Etcd).await;
}

#[test(long, multi_thread)]
async fn on_zookeeper() {
    in_sessions(Store::ZooKeeper).await;
}

#[test(long, multi_thread)]
async fn on_postgres() {
    let server = PostgresServer::shared().await;
    let schema = PostgresServer::fresh_schema();
    let query = format!("?lockkeeper-schema={schema}&sslmode=disable&connect-timeout=20s");

    let routes = join_all((0..ROUTES / 3).map(async |_| {
        let relay = server.lossy_relay().await;
        Route {
            url: PostgresServer::url_of(&[relay.address()]) + &query,
            network: Network::Session(relay),
        }
    }));

    lose_each_reply(&ALL, &routes.await, &(server.url() + &query)).await;
}

#[test(stores, multi_thread)]
async fn on_redis() {
    let servers = [RedisServer::start()];
    let routes = proxied(&servers, |address| format!("redis://{address}"));
    lose_each_reply(&ALL, &routes, &servers[0].url()).await;
}

/// A grant is a script and a `WAIT`.
#[test(long, multi_thread)]
async fn with_confirming_replicas() {
    let group = ReplicatedGroup::builder().sentinels(0).start().await;
    let routes = proxied(&group.nodes()[..1], |address| format!("redis://{address}?replicas=1"));
    let procedures = [Procedure::Mutex, Procedure::Conversion];
    lose_each_reply(&procedures, &routes, &group.nodes()[0].url()).await;
}

#[test(long, multi_thread)]
async fn on_a_cluster() {
    let cluster = RedisCluster::start(1, false).await;
    let master = cluster.master(0);
    let proxy = Proxy::start(master.address());

    // The master announces the proxy's port in its slot map, so keepers connect through the proxy.
    let mut announce = cmd("CONFIG");
    announce.arg("SET").arg("cluster-announce-port");
    let () = master.query(announce.arg(proxy.address().port())).await;

    let routes = [Route {
        url: cluster.url(),
        network: Network::Redis(vec![proxy]),
    }];
    lose_each_reply(&[Procedure::MultiMutex], &routes, &master.url()).await;
}

/// A grant is an acquire and the write-back of its token, on each node.
#[test(long, multi_thread)]
async fn on_a_quorum() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let url_of = |addresses| format!("quorum://{addresses}?durable=true");
    let direct_url = url_of(servers.each_ref().map(|server| server.address().to_string()).join(","));
    let procedures = [Procedure::Mutex, Procedure::MultiMutex];
    lose_each_reply(&procedures, &proxied(&servers, url_of), &direct_url).await;
}
