//! One address that stands for several servers, and the probe that finds this out.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper_testkit::managed::WITHHELD_COMMANDS;
use lockkeeper_testkit::{ManagedRedis, RedisFeature, Restriction};

use super::*;
use crate::backend::redis::connection::Connection;
use crate::backend::redis::connection::sharding::{ProbeSize, Sharding};
use crate::engine::Cause;
use crate::error::Refusal;

/// An engine with the default settings.
struct Client {
    engine: Arc<RedisEngine>,
    _keeper: Keeper,
}

impl Client {
    fn of(url: &str) -> Self {
        let keeper = Keeper::start();
        let config = RedisConfig::from_url(url).unwrap();
        Self {
            engine: RedisEngine::new(config, Arc::new(SystemClock), keeper.handle().clone()),
            _keeper: keeper,
        }
    }

    /// Performs a step. Like a keeper, it retries one that a slow machine has delivered too late.
    async fn ask<S: TypedStep + Clone>(&self, step: S) -> Result<S::Reply, StepError> {
        let engine: &dyn Engine = &*self.engine;
        for _ in 0..10 {
            match engine.ask(StepOrigin::Caller, step.clone(), 6 * LONG_TIMEOUT).await {
                Err(error) if error.cause == Cause::Late => {}
                result => return Ok(result?.reply),
            }
        }
        panic!("each request was late");
    }

    /// Acquires `count` free names, a hundred at a time.
    async fn burst(&self, count: usize) -> Vec<Renew> {
        let new = |owner: Owner| renewing(&target(Layout::Redisson, owner.as_str()), &owner);
        let holds: Vec<_> = (0..count).map(|_| new(owner())).collect();
        let acquire = async |hold: &Renew| {
            let result = self.ask(Acquire::new(&hold.target, &hold.owner, 3_600_000)).await;
            assert_matches!(result, Ok(Acquired::Granted { .. }));
        };
        for holds in holds.chunks(100) {
            join_all(holds.iter().map(acquire)).await;
        }
        holds
    }

    /// Runs a probe.
    async fn sharding(&self) -> Sharding {
        Connection::open(&self.engine.server, &crate::connect::ConnectPace::default())
            .await
            .unwrap()
            .probe(ProbeSize::Thorough)
            .await
            .unwrap_or(Sharding::Unknown)
    }

    /// Asks for one name at a time, so that each request goes to the server of its name.
    async fn assert_excluded_by(&self, holds: &[Renew]) {
        for hold in holds {
            let second = self.ask(asking(&hold.target, &owner())).await;
            assert_matches!(second, Ok(Acquired::Busy(_)), "two holders");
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
    let holds = client.burst(1_000).await;
    client.assert_excluded_by(&holds).await;

    let expected = match restriction {
        Restriction::ChecksSlots => Sharding::BySlot,
        _ => Sharding::ByProxy,
    };
    assert_eq!(client.sharding().await, expected);
}

#[test(wire = [Restriction::SmallShard], stores = [Restriction::IgnoresHashTags, Restriction::ChecksSlots])]
async fn a_renewal_finds_each_hold_without_a_probe(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    let mut holds = Client::of(redis.url()).burst(1_500).await;

    // One renewal is for an owner that does not hold its name.
    holds[7].owner = owner();
    let mut expected = vec![Ok(Renewed::Held); holds.len()];
    expected[7] = Ok(Renewed::Gone);

    // A new client has made no probe. Its first renewal learns how the keys are spread, and its second uses that.
    let client = Client::of(redis.url());
    for _ in 0..2 {
        assert_eq!(client.ask(holds.clone()).await.unwrap(), expected);
    }

    // The engine now knows of the proxy. A server that checks slots is no such proxy: it refuses a mixed batch.
    let is_spread = client.engine.server.is_spread();
    assert_eq!(is_spread, restriction != Restriction::ChecksSlots);
}

/// Lockkeeper rejects `replicas` behind a sharding proxy. A probe uses random keys and can miss a small shard, so the
/// engine must remember what one probe has found. Otherwise a caller that keeps trying would at last be served.
#[test(wire)]
async fn replicas_stay_rejected_once_a_small_shard_was_found() {
    let redis = ManagedRedis::start(Restriction::SmallShard).await;
    let client = Client::of(&format!("{}?replicas=1", redis.url()));

    // This probe finds the shard.
    assert_eq!(client.sharding().await, Sharding::ByProxy);

    // Many attempts follow, because each would be a chance to miss it if it probed anew.
    for _ in 0..40 {
        let refused = client.ask(asking(&target(Layout::Redisson, "a"), &owner())).await;
        let cause = refused.unwrap_err().cause;
        assert_matches!(cause, Cause::Refused(Refusal::Unsupported, _));
    }
}

#[test(stores = [Restriction::Renamed(&WITHHELD_COMMANDS), Restriction::Dragonfly])]
async fn a_single_server_is_recognised_whatever_it_withholds(restriction: Restriction) {
    let redis = ManagedRedis::start(restriction).await;
    assert_eq!(Client::of(redis.url()).sharding().await, Sharding::None);
}

#[test(wire = [true, false])]
async fn a_probe_needs_only_its_own_keys(may_probe: bool) {
    // The user has the keys that locking needs, and perhaps those of the probe.
    let keys = if may_probe { "~lockkeeper_probe:*" } else { "" };
    let rules = format!("on >secret ~*test:* ~*clock* &* +@all {keys}");
    let server = RedisServer::builder().user("u", rules.trim_end()).start();
    let client = Client::of(&format!("redis://u:secret@{}", server.address()));
    let expected = if may_probe { Sharding::None } else { Sharding::Unknown };
    assert_eq!(client.sharding().await, expected);
    assert_eq!(server.keys().await, [""; 0]);
}

/// The first check fails without a result, which must not count as a single server.
#[test(wire)]
async fn replicas_are_rejected_behind_a_proxy_after_a_failed_probe() {
    RedisFeature::MinReplicasInScripts.require();
    let redis = ManagedRedis::start(Restriction::RoutesByFirstKey).await;
    let client = Client::of(&format!("{}?replicas=1", redis.url()));

    // At first `min-replicas-to-write` makes the servers refuse the probe. Then the probe finds the proxy.
    for (replicas, expected) in [(1, Refusal::Durability), (0, Refusal::Unsupported)] {
        for server in redis.servers() {
            let setting = ("SET", "min-replicas-to-write", replicas);
            let () = server.query(redis::cmd("CONFIG").arg(setting)).await;
        }

        let error = client
            .ask(asking(&target(Layout::Redisson, "a"), &owner()))
            .await
            .unwrap_err();
        assert_matches!(error.cause, Cause::Refused(refusal, _) if refusal == expected, "{error:?}");
    }
}
