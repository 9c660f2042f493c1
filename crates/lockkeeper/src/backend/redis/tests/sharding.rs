//! One address that stands for several servers, and the probe that finds this out.

use futures_util::future::join_all;
use lockkeeper_testkit::managed::WITHHELD_COMMANDS;
use lockkeeper_testkit::{ManagedRedis, Restriction, wait_until};

use super::*;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::connection::sharding::Sharding;
use crate::backend::redis::probe_schedule::ROUTES;
use crate::engine::Cause;
use crate::error::Refusal;

/// Longer than a probe's own time limit.
const PROBE_PATIENCE: Duration = Duration::from_secs(20);

/// An engine with the default settings.
struct Client {
    engine: Arc<RedisEngine>,
    _keeper: Keeper,
}

impl Client {
    fn of(url: &str) -> Self {
        let (keeper, config) = (Keeper::start(), RedisConfig::from_url(url).unwrap());
        Self {
            engine: RedisEngine::new(config, Arc::new(SystemClock), keeper.handle().clone()),
            _keeper: keeper,
        }
    }

    /// Performs a step. Like a keeper, it repeats one that a slow machine has delivered too late.
    async fn ask<S: TypedStep + Clone>(&self, step: S) -> Result<S::Reply, StepError> {
        let engine: &dyn Engine = &*self.engine;
        for _ in 0..10 {
            match engine.ask(Lane::Foreground, step.clone(), 6 * PATIENCE).await {
                Err(error) if error.cause == Cause::Late => {}
                result => return Ok(result?.reply),
            }
        }
        panic!("each request was late");
    }

    /// Acquires `count` free names, a hundred at a time. Returns their holds, and their tokens.
    async fn burst(&self, count: usize) -> (Vec<Renew>, Vec<u64>) {
        let new = |owner: Owner| renewing(&target(Layout::Redisson, owner.as_str()), &owner);
        let holds = Vec::from_iter((0..count).map(|_| new(owner())));
        let acquire = async |hold: &Renew| match self.ask(Acquire::new(&hold.target, &hold.owner, 3_600_000)).await {
            Ok(Acquired::Granted { first_token, .. }) => first_token,
            other => panic!("{other:?}"),
        };
        let mut tokens = Vec::new();
        for holds in holds.chunks(100) {
            tokens.extend(join_all(holds.iter().map(acquire)).await);
        }
        (holds, tokens)
    }

    /// Starts the probe without the usual number of steps. Returns whether it found one server.
    async fn probes(&self) -> bool {
        self.engine.server.sharding.make_due();
        self.burst(20).await;
        self.verdict().await
    }

    async fn verdict(&self) -> bool {
        let state = &self.engine.server.sharding;
        wait_until("the end of the probe", PROBE_PATIENCE, async || {
            state.verdict().is_some()
        })
        .await;
        state.verdict().unwrap()
    }

    /// Whether concurrent acquires share scripts. A token is the time at which its script ran.
    async fn batches(&self) -> bool {
        let (_, mut tokens) = self.burst(40).await;
        tokens.dedup();
        tokens.len() < 20
    }

    /// Asks for one name at a time, so that each request goes to the server of its name.
    async fn assert_excluded_by(&self, holds: &[Renew]) {
        for hold in holds {
            let second = self.ask(asking(&hold.target, &owner())).await;
            assert!(matches!(second, Ok(Acquired::Busy(_))), "two holders: {second:?}");
        }
    }
}

#[test(
    wire = [Restriction::SmallShard],
    stores = [Restriction::RoutesByFirstKey, Restriction::IgnoresHashTags, Restriction::ChecksSlots],
)]
async fn each_shard_gets_its_own_names(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let client = Client::of(redis.url());
    // The first steps on a server that checks slots show that, and no probe follows.
    if restriction != Restriction::ChecksSlots {
        assert!(!client.probes().await, "two holders: the probe has missed a shard");
    }
    let (holds, _) = client.burst(1_000).await;
    client.assert_excluded_by(&holds).await;
}

#[test(wire = [Restriction::SmallShard], stores = [Restriction::IgnoresHashTags, Restriction::ChecksSlots])]
async fn a_renewal_finds_each_hold_without_a_probe(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let (mut holds, _) = Client::of(redis.url()).burst(1_500).await;
    holds[7].owner = owner();
    let mut expected = vec![Ok(Renewed::Held); holds.len()];
    expected[7] = Ok(Renewed::Gone);
    let client = Client::of(redis.url());
    for _ in 0..2 {
        assert_eq!(client.ask(holds.clone()).await.unwrap(), expected);
    }
    let is_spread = client.engine.server.sharding.is_spread();
    assert_eq!(is_spread, restriction != Restriction::ChecksSlots);
}

#[test(wire)]
async fn a_shard_that_a_renewal_has_found_outweighs_a_probe() {
    let redis = ManagedRedis::start(Restriction::RoutesByFirstKey).await;
    let client = Client::of(redis.url());
    let (holds, _) = client.burst(50).await;
    client.engine.server.sharding.assume_one_server();
    client.ask(holds).await.unwrap();
    let (holds, _) = client.burst(100).await;
    client.assert_excluded_by(&holds).await;
}

/// The short probe misses this shard about once in four times, and a lazy keeper's callers keep trying.
#[test(wire)]
async fn replicas_stay_refused_once_a_small_shard_was_found() {
    let redis = ManagedRedis::start(Restriction::SmallShard).await;
    let client = Client::of(&format!("{}?replicas=1", redis.url()));
    let connection = Connection::open(&client.engine.server).await.unwrap();
    assert_eq!(connection.sharding().await, Sharding::ByProxy);
    for _ in 0..40 {
        let refused = client.ask(asking(&target(Layout::Redisson, "a"), &owner())).await;
        let cause = refused.unwrap_err().cause;
        assert!(matches!(cause, Cause::Refused(Refusal::Unsupported, _)), "{cause:?}");
    }
}

#[test(stores = [Restriction::Renamed(&WITHHELD_COMMANDS), Restriction::Dragonfly])]
async fn a_single_server_gets_batches_whatever_it_withholds(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let client = Client::of(redis.url());
    assert!(client.probes().await && client.batches().await);
}

#[test(long)]
async fn a_keeper_probes_once_it_is_busy_and_leaves_nothing_behind() {
    let server = RedisServer::start();
    let client = Client::of(&server.url());
    client.burst(ROUTES).await;
    assert_eq!(server.calls("set").await, 0);
    // The first steps of each hundred find the connection idle, and do not count.
    client.burst(1_000).await;
    assert!(client.verdict().await && client.batches().await);
    assert!(!server.keys().await.iter().any(|key| key.contains("probe")));
    wait_until("the probe's connection closes", PATIENCE, async || {
        server.info_field("clients", "connected_clients").await == "2"
    })
    .await;
}

#[test(wire = [true, false])]
async fn a_probe_needs_only_its_own_keys(may_probe: bool) {
    let keys = if may_probe { "~lockkeeper_probe:*" } else { "" };
    let rules = format!("on >secret ~*test:* ~*clock* &* +@all {keys}");
    let server = RedisServer::builder().user("u", rules.trim_end()).start();
    let client = Client::of(&format!("redis://u:secret@{}", server.address()));
    assert_eq!((client.probes().await, client.batches().await), (may_probe, may_probe));
}

/// The first check fails without a result, which must not count as a single server.
#[test(wire)]
async fn replicas_are_refused_behind_a_proxy_after_a_failed_probe() {
    let redis = ManagedRedis::start(Restriction::RoutesByFirstKey).await;
    let client = Client::of(&format!("{}?replicas=1", redis.url()));
    for (replicas, expected) in [(1, Refusal::Durability), (0, Refusal::Unsupported)] {
        for server in redis.servers() {
            let setting = ("SET", "min-replicas-to-write", replicas);
            let () = server.query(redis::cmd("CONFIG").arg(setting)).await;
        }
        let error = client
            .ask(asking(&target(Layout::Redisson, "a"), &owner()))
            .await
            .unwrap_err();
        assert!(
            matches!(error.cause, Cause::Refused(refusal, _) if refusal == expected),
            "{error:?}"
        );
    }
}
