//! Grants that replicas must confirm, step by step.

use std::assert_matches;

use lockkeeper_testkit::one_replica::wait_for_confirmation;
use lockkeeper_testkit::{Matcher, Proxy, ReplicatedGroup, assert_in_time};

use super::*;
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
        let engine = connecting(&url, &keeper).await.unwrap();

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
        assert_matches!(confirmed, Acquired::Granted { .. });

        // A busy reply needs no confirmation.
        redis.group.cut_link(1);
        let other = redis.acquire(&asking(&target, &owner())).await;
        assert_matches!(other, Ok(Acquired::Busy(_)));
    }
}

/// Behind a command that has not written, `WAIT` counts a frozen replica from Redis 7.2 on.
#[test(timed)]
async fn only_a_wait_behind_the_write_confirms() {
    for is_script_missing in [true, false] {
        let redis = Replicated::new().await;
        let acquire = asking(&target(Layout::Redisson, "a"), &owner());
        // Loads both scripts. The small one declines a name that is held, and the general one grants it again.
        for _ in 0..2 {
            wait_until("a grant", LONG_TIMEOUT, async || redis.acquire(&acquire).await).await;
        }
        redis.engine.forget_contention();

        redis.group.cut_link(1);
        if is_script_missing {
            let () = redis.group.nodes()[0].query(::redis::cmd("SCRIPT").arg("FLUSH")).await;
        }

        let outcome = redis.acquire(&acquire).await;
        assert_in_time!(is_unconfirmed(&outcome), "{outcome:?}");
    }
}

/// An engine whose master has a replica, and is behind the proxy.
async fn behind_proxy() -> (EngineOnRedis, Proxy, RedisServer) {
    let master = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
    let source = format!("127.0.0.1 {}", master.address().port());
    let replica = RedisServer::builder().config("replicaof", &source).start();
    wait_for_confirmation(&master).await;
    let proxy = Proxy::start(master.address());
    let redis = EngineOnRedis::through(master, &proxy.url(), |config| config).await;

    // A replica that is slow to start is excused, and nothing is pipelined until it has confirmed a later grant.
    let confirmer = Arc::clone(&redis.engine.server.master.get().confirmer);
    wait_until("a confirmed grant", LONG_TIMEOUT, async || {
        let acquire = asking(&target(Layout::Redisson, &owner().to_string()), &owner());
        redis.acquire(&acquire).await.is_ok() && confirmer.rule().wait_to_pipeline().is_some()
    })
    .await;
    (redis, proxy, replica)
}

#[test(long, multi_thread)]
async fn callers_that_queue_get_a_few_more_connections_for_a_while() {
    let (redis, proxy, _replica) = behind_proxy().await;
    // The keeper's runtime has three connections, and the test's has one.
    let have = async |count: usize| match proxy.open_connections() {
        open if open == count => Ok(()),
        open => Err(open),
    };
    wait_until("the usual connections", LONG_TIMEOUT, async || have(4).await).await;

    // The calls arrive at a steady rate. Callers that wait for their replies can fall into step, and never queue.
    let _distance = proxy.on(Matcher::any()).delay_replies(Duration::from_millis(40));
    let call = async |number: u64| {
        tokio::time::sleep(Duration::from_millis(2 * number)).await;
        let name = owner().to_string();
        let acquire = asking(&target(Layout::Redisson, &name), &owner());
        // The keeper's own runtime sends the acquires of busy names, and must not keep the callers' from growing.
        if number.is_multiple_of(8) {
            let engine = Arc::clone(&redis.engine);
            let step = async move { engine.perform(StepOrigin::Background, acquire.into(), LIMIT).await };
            redis.keeper.handle().spawn(step).await.unwrap().unwrap();
        } else {
            redis.granted(&acquire).await;
        }
    };
    let have_after_load = async |count: usize| {
        futures_util::future::join_all((0..2_000).map(call)).await;
        have(count).await
    };

    // Spares are earned by delayed batches, which take longer to add up on a busy machine.
    wait_until("three spares", 4 * LONG_TIMEOUT, async || have_after_load(7).await).await;
    assert_eq!(have_after_load(7).await, Ok(()), "there is no fourth");

    wait_until("the end of the spares", 4 * LONG_TIMEOUT, async || have(4).await).await;
}
