//! Grants that replicas must confirm, step by step.

use lockkeeper_testkit::{Matcher, Proxy, ReplicatedGroup, assert_in_time, wait_until};
use tokio::time::Instant;

use super::*;
use crate::backend::redis::confirmation::{MasterConnection, Wait};
use crate::engine::Cause;

struct Replicated {
    group: ReplicatedGroup,
    engine: Arc<RedisEngine>,
    _keeper: Keeper,
}

impl Replicated {
    async fn new() -> Self {
        let group = ReplicatedGroup::builder()
            .replicas(1)
            .sentinels(0)
            .proxied_links()
            .start()
            .await;

        let keeper = Keeper::start();
        let url = format!("{}?replicas=1&response-timeout=800ms", group.nodes()[0].url());
        let config = RedisConfig::from_url(&url).unwrap();
        let engine = RedisEngine::connect(config, Arc::new(SystemClock), keeper.handle().clone())
            .await
            .unwrap();

        Self {
            group,
            engine,
            _keeper: keeper,
        }
    }

    async fn acquire(&self, acquire: &Acquire) -> Result<Acquired, StepError> {
        let engine: &dyn Engine = &*self.engine;
        Ok(engine.ask(StepOrigin::Caller, acquire.clone(), LIMIT).await?.reply)
    }
}

fn is_unconfirmed(outcome: &Result<Acquired, StepError>) -> bool {
    matches!(
        outcome,
        Err(StepError {
            cause: Cause::Unconfirmed {
                confirmed: 0,
                wanted: 1,
                ..
            },
            ..
        })
    )
}

/// `WAIT` covers only the writes of its own connection. A retry on another connection writes nothing new, so its
/// `WAIT` must not count as a confirmation.
#[test(timed)]
async fn a_retry_on_another_connection_is_no_confirmation() {
    for layout in BOTH {
        let redis = Replicated::new().await;
        let target = target(layout, "repeated");
        let acquire = asking(&target, &owner());

        // The only replica, node 1, no longer receives the master's writes.
        redis.group.cut_link(1);
        for _ in 0..3 {
            // Two at a time, so that connections change.
            let (one, other) = tokio::join!(redis.acquire(&acquire), redis.acquire(&acquire));
            assert!(is_unconfirmed(&one), "{one:?} {other:?}");
            assert!(is_unconfirmed(&other), "{one:?} {other:?}");
        }
        assert!(
            acquire.requests.is_open(),
            "the master has the grant, so it needs a release"
        );
        assert_eq!(acquire.requests.open_until(), None, "every request was answered");

        redis.group.restore_link(1).await;
        // On a busy machine the replica may confirm too late.
        let confirmed = wait_until("a confirmation", LONG_TIMEOUT, async || redis.acquire(&acquire).await).await;
        assert!(matches!(confirmed, Acquired::Granted { .. }), "{confirmed:?}");

        // A busy reply needs no confirmation.
        redis.group.cut_link(1);
        let other = redis.acquire(&asking(&target, &owner())).await;
        assert!(matches!(other, Ok(Acquired::Busy(_))), "{other:?}");
    }
}

/// A renewal has waited behind a `WAIT`, and its time ends before the connection that replaces the blocked one replies.
#[test(timed)]
async fn a_renewal_that_times_out_behind_a_wait_names_the_replicas() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let redis = EngineOnRedis::through(server, &format!("{}?replicas=1", proxy.url()), |config| config).await;

    // There is no replica, so the master stores a grant that does not count.
    let target = target(Layout::Redisson, "blocked");
    let owner = owner();
    let granted = redis.acquire(&asking(&target, &owner)).await;
    assert_in_time!(is_unconfirmed(&granted), "{granted:?}");

    // The first renewal's `WAIT` blocks the connection for a second.
    let renew = |timeout| redis.perform_on(StepOrigin::Background, vec![renewing(&target, &owner)], timeout);
    let waits = proxy.requests_of("WAIT");
    let behind_it = async {
        wait_until("a WAIT", LONG_TIMEOUT, async || proxy.requests_of("WAIT") > waits).await;
        let _silence = proxy.on(Matcher::scripts()).hold_replies();
        renew(Duration::from_millis(450)).await.unwrap_err()
    };
    let (_, error) = tokio::join!(renew(LIMIT), behind_it);

    assert_in_time!(error.is_unconfirmed(), "{error:?}");
}

/// The replies to the requests behind a `WAIT` come only after its own.
#[test(timed)]
async fn a_wait_that_has_run_out_still_explains_a_short_silence() {
    let redis = EngineOnRedis::new().await;
    let until = Instant::now() + LONG_TIMEOUT;
    let connection = redis.engine.background.connection(until).await.unwrap();
    let timeout = Duration::from_millis(1);

    assert_eq!(connection.wait(Wait { replicas: 1, timeout }).await, Ok(0));
    assert_in_time!(connection.blocked_until().is_some());

    assert_eq!(connection.wait(Wait { replicas: 0, timeout }).await, Ok(0));
    assert_eq!(connection.blocked_until(), None);
}
