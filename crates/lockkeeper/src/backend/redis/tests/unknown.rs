//! Requests with an unknown outcome, and the recovery from them.
//!
//! A request's *use-by* is the server time after which it has no effect. `requests.open_until()` is the use-by of an
//! owner's unanswered requests, if it has any. An acquire of the name "warm" opens the connection and loads the script.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use lockkeeper_testkit::{Matcher, Proxy};

use super::*;
use crate::backend::redis::connection::Connection;
use crate::base::token::Token;
use crate::connect::ConnectPace;
use crate::engine::{Action, JOB, Operation};
use crate::error::Effect;

fn is_unreachable(outcome: &Result<Acquired, StepError>, effect: Effect) -> bool {
    matches!(outcome, Err(error) if error.is_unanswered() && error.effect == effect)
}

async fn acquire_within(redis: &EngineOnRedis, acquire: &Acquire, timeout: Duration) -> Result<Acquired, StepError> {
    Ok(redis
        .perform_on(StepOrigin::Caller, acquire.clone(), timeout)
        .await?
        .reply)
}

/// The caller gives up on a frozen server. The request must have no effect when the server resumes.
#[test(timed)]
#[allow(clippy::disallowed_methods, reason = "it stands in for the server")]
async fn a_request_that_a_frozen_server_runs_late_does_nothing() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        redis
            .granted(&asking(&target(layout, &format!("warm{layout:?}")), &owner()))
            .await;
        let calls = redis.server.calls("evalsha").await;
        let keys = redis.server.keys().await;

        redis.server.freeze();
        let acquire = asking(&target(layout, "a"), &owner());
        let timeout = Duration::from_millis(150);
        let began = Instant::now();
        let outcome = acquire_within(&redis, &acquire, timeout).await;
        assert_in_time!(began.elapsed() < LIMIT);
        assert!(is_unreachable(&outcome, Effect::Possible), "{outcome:?}");

        let Some(crate::engine::UseBy::At(use_by)) = acquire.requests.open_until() else {
            panic!("the request is no longer in flight")
        };
        // A rougher estimate of the server's clock makes the use-by time later. The server shares this machine's clock.
        wait_until("its use-by to pass", LONG_TIMEOUT, async || {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            if now.as_micros() > use_by.into() {
                Ok(())
            } else {
                Err(now)
            }
        })
        .await;
        redis.server.thaw();

        // The resumed server runs the request, which writes nothing.
        wait_until("the request to run", LONG_TIMEOUT, async || {
            match redis.server.calls("evalsha").await - calls {
                1 => Ok(()),
                other => Err(other),
            }
        })
        .await;
        assert_eq!(redis.server.keys().await, keys);

        // So the lock is free for another owner.
        let (_, block) = redis.granted(&asking(&target(layout, "a"), &owner())).await;
        assert_eq!(block, 1);
        assert_eq!(redis.force_release(&target(layout, "a")).await, Ok(true));
    }
}

#[test(wire)]
async fn a_lost_reply_is_unknown_and_the_same_owner_gets_the_same_tokens() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let redis = EngineOnRedis::through(server, &proxy.url(), |config| config).await;

    for layout in BOTH {
        let warm = target(layout, &format!("warm{layout:?}"));
        redis.granted(&asking(&warm, &owner())).await;

        let acquire = asking(&target(layout, &format!("{layout:?}")), &owner());
        let lost = proxy.on(Matcher::command("EVALSHA")).swallow_reply_then_reset();
        let outcome = redis.acquire(&acquire).await;
        lost.fired().await;
        assert!(is_unreachable(&outcome, Effect::Possible), "{outcome:?}");
        let open_until = acquire.requests.open_until();
        assert!(open_until.is_some());

        let (first, _) = redis.granted(&acquire).await;
        assert_eq!(redis.inspect(&acquire.target).await.token.map(Token::get), Some(first));
        assert_eq!(redis.inspect(&acquire.target).await.holders[0].holds, 1);
        assert!(
            acquire.requests.open_until() >= open_until,
            "the first request was never answered"
        );
    }
}

/// A request that the driver sends twice takes effect once.
#[test(wire)]
async fn a_retried_request_changes_nothing() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let redis = EngineOnRedis::through(server, &proxy.url(), |config| config).await;

    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        redis
            .granted(&asking(&self::target(layout, &format!("warm{layout:?}")), &owner()))
            .await;
        let owner = owner();

        proxy.on(Matcher::command("EVALSHA")).repeat_request();
        let (first, block) = redis.granted(&asking(&target, &owner)).await;
        assert_eq!(
            redis.inspect(&target).await.token.map(Token::get),
            Some(first + u64::from(block) - 1)
        );
        assert_eq!(redis.inspect(&target).await.holders[0].holds, 1);

        redis.release(&target, &owner).await.unwrap();
    }
}

/// Without a TTL, the mark from a wrong clock would stop the job until somebody clears it.
#[test(wire)]
async fn a_mark_far_ahead_expires_even_if_it_can_then_be_evicted() {
    let redis = EngineOnRedis::new().await;
    redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "64mb"]).await;
    redis
        .ask::<()>(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"])
        .await;
    let job = Arc::new(Target::new(&JOB, Name::new("job").unwrap()));

    let in_2286 = 10_000_000_000_000;
    for (start_ms, expires) in [(1, false), (in_2286, true), (2, true)] {
        let raise = Action::RaiseMark {
            start_ms,
            ttl_ms: 600_000,
            must_expire: false,
        };
        redis.perform(Operation::new(&job, raise, &owner())).await.unwrap();
        assert_eq!(
            redis.ask::<i64>(&["PTTL", &job.mark_key()]).await > 0,
            expires,
            "{start_ms}"
        );
    }
}

/// `WAIT` confirms only the writes of its own connection, so a retry must write too. The TTL shows that it has.
#[test(wire)]
async fn an_equal_mark_is_written_again() {
    let redis = EngineOnRedis::new().await;
    let job = Arc::new(Target::new(&JOB, Name::new("job").unwrap()));

    for ttl_ms in [600_000, 6_000_000] {
        let raise = Operation::new(
            &job,
            Action::RaiseMark {
                start_ms: 1,
                ttl_ms,
                must_expire: true,
            },
            &owner(),
        );
        redis.perform(raise).await.unwrap();
    }

    assert!(redis.ask::<i64>(&["PTTL", &job.mark_key()]).await > 600_000);
}

/// Callers are cancelled at any moment. The remaining callers still get their own replies.
#[test(wire)]
async fn dropped_calls_do_not_disturb_the_others() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "a");
    redis.granted(&asking(&target, &owner())).await;

    // The timeouts range from 0 to 600 microseconds, so that calls are dropped at different points.
    for round in 0..200_u64 {
        let impatient = asking(&self::target(Layout::Redisson, &format!("dropped{round}")), &owner());
        let call = redis
            .engine
            .perform(StepOrigin::Caller, impatient.clone().into(), LIMIT);
        // untimed: the call may be dropped at any point, or not at all.
        let dropped = tokio::time::timeout(Duration::from_micros(round * 3), call)
            .await
            .is_err();

        let mine = self::target(Layout::Redisson, &format!("mine{round}"));
        let owner = owner();
        redis.granted(&asking(&mine, &owner)).await;
        let held = redis.inspect(&mine).await;
        assert_eq!(held.holders[0].owner, owner.as_str());

        // A dropped call that was already sent counts as unanswered.
        if dropped && impatient.requests.first_sent().is_some() {
            assert!(impatient.requests.open_until().is_some());
        }
    }
}

/// Otherwise each attempt to reach one full shard would renew the holds on all others.
#[test(wire)]
async fn a_broken_connection_is_reported_but_a_failed_handshake_is_not() {
    let server = RedisServer::start();
    let keeper = Keeper::start();
    let proxy = Proxy::start(server.address());
    let config = RedisConfig::from_url(&proxy.url()).unwrap();
    let engine = RedisEngine::new(config, Arc::new(SystemClock), keeper.handle().clone());
    let disconnections = engine.disconnections().unwrap();

    // The first handshake breaks at its `TIME`.
    let cut = proxy.on(Matcher::command("TIME")).swallow_reply_then_reset();
    engine.reach().await.unwrap_err();
    cut.remove();

    // A later connection succeeds. Only its loss is reported.
    let opened = Connection::open(&engine.server, &ConnectPace::default()).await;
    let _connection = opened.unwrap();
    assert_eq!(disconnections.notified().now_or_never(), None);

    proxy.reset_all();
    tokio::time::timeout(LONG_TIMEOUT, disconnections.notified())
        .await
        .unwrap();
}
