//! Requests that arrive outside their time window, and wrong estimates of the server's clock.
//!
//! A request carries a *use-by*, which is a server time in microseconds. A script replies `LATE` and does nothing if
//! the use-by has passed, or if it is more than twice the request's timeout ahead.

use std::sync::atomic::AtomicU64 as Nanos;

use tokio::time::Instant;

use super::*;
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::script::status;
use crate::backend::recipes::{calls_of, samples};
use crate::backend::redis::reply::ScriptReply;
use crate::base::clock::Clock;
use crate::engine::{Cause, ForceRelease, Inspect, Release, all_specs};

const HOUR_IN_NANOS: u64 = 3_600_000_000_000;

/// A clock that the test can advance.
#[derive(Debug, Default)]
struct Jumping(Nanos);

impl Clock for Jumping {
    fn now(&self) -> Duration {
        SystemClock.now() + Duration::from_nanos(self.0.load(Ordering::Relaxed))
    }
}

async fn server_time(redis: &EngineOnRedis) -> u64 {
    let (seconds, microseconds): (u64, u64) = redis.ask(&["TIME"]).await;
    seconds * 1_000_000 + microseconds
}

#[test(wire)]
async fn a_request_outside_of_its_window_does_nothing() {
    let redis = EngineOnRedis::new().await;
    let session = redis
        .engine
        .background
        .connection(Instant::now() + LIMIT)
        .await
        .unwrap();
    let timeout = 10_000_000;

    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let owner = owner();
        let now = server_time(&redis).await;

        // Acquires whose use-by has passed, is too far ahead, and is valid. Only the last may write anything.
        for (use_by, status) in [
            (now - 1, status::LATE),
            (now + 10 * timeout, status::LATE),
            (now + timeout, status::DONE),
        ] {
            let window = Window { use_by, timeout };
            let call = calls_of(target.spec).acquire(&asking(&target, &owner), window).unwrap();
            let reply = session.evaluate(&call, None).await.unwrap();
            let told = ScriptReply::parse(&reply).unwrap();
            assert_eq!(told.status, status);
            assert!(told.server_time >= now);

            let exists: bool = redis.ask(&["EXISTS", target.name.as_str()]).await;
            let has_clock_key: bool = redis.ask(&["DEL", target.clock_key()]).await;
            assert_eq!(exists, status == status::DONE);
            assert_eq!(has_clock_key, status == status::DONE);
        }

        // The same for renewals. Only the last may raise the TTL again from 5 s.
        redis.ask::<u64>(&["PEXPIRE", target.name.as_str(), "5000"]).await;
        for (use_by, status) in [
            (now - 1, status::LATE),
            (server_time(&redis).await + 10 * timeout, status::LATE),
            (server_time(&redis).await + timeout, status::DONE),
        ] {
            let entries = [renewing(&target, &owner)];
            let call = calls_of(target.spec).renew(&[&entries[0]], Window { use_by, timeout });
            let reply = session.evaluate(&call, None).await.unwrap();
            assert_eq!(ScriptReply::parse(&reply).unwrap().status, status);
            let left: i64 = redis.ask(&["PTTL", target.name.as_str()]).await;
            assert_eq!(left > 5000, status == status::DONE, "{left}");
        }
    }
}

/// The estimate of the server's time is an hour off. One late reply corrects it, and the retry succeeds.
#[test(wire)]
async fn one_late_reply_corrects_a_wrong_estimate() {
    let keeper = Keeper::start();
    let server = RedisServer::start();
    let clock = Arc::new(Jumping::default());
    let config = RedisConfig::from_url(&server.url()).unwrap();
    let engine = RedisEngine::connect(config, Arc::clone(&clock) as Arc<dyn Clock>, keeper.handle().clone())
        .await
        .unwrap();
    let redis = EngineOnRedis { engine, keeper, server };
    let target = target(Layout::Redisson, "a");
    let owner = owner();

    let ask = || redis.acquire_on(StepOrigin::Background, asking(&target, &owner));
    ask().await.unwrap();

    // Only the client's clock advances.
    clock.0.fetch_add(HOUR_IN_NANOS, Ordering::Relaxed);
    let late = asking(&target, &owner);
    assert_eq!(
        redis.acquire_on(StepOrigin::Background, late.clone()).await,
        Err(StepError::none(Cause::Late))
    );
    assert_eq!(late.requests.open_until(), None, "the late request was answered");
    ask().await.unwrap();

    // A renewal corrects the estimate and retries by itself.
    clock.0.fetch_add(HOUR_IN_NANOS, Ordering::Relaxed);
    let renewal = renewing(&target, &owner);
    let answer = redis.perform_on(StepOrigin::Background, renewal, LIMIT).await.unwrap();
    assert_eq!(answer.reply, Renewed::Held);
}

#[test(wire)]
async fn every_answer_brings_its_times() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "a");
    let owner = owner();
    let acquire = asking(&target, &owner);
    let steps = [
        Step::Acquire(acquire.clone()),
        Step::Renew(vec![renewing(&target, &owner)]),
        Step::Inspect(Inspect::of(target.name.clone())),
        Step::Release(Release::new(&target, &owner)),
        Step::ForceRelease(ForceRelease(Arc::clone(&target))),
    ];

    let mut first_sent = None;
    for step in steps {
        let ours = SystemClock.now();
        let theirs = server_time(&redis).await;
        let answer = redis.perform(step).await.unwrap();
        assert!(answer.sent.as_nanos() >= u64::try_from(ours.as_nanos()).unwrap());
        assert!((theirs..=server_time(&redis).await).contains(&answer.server_time_us.unwrap()));
        first_sent.get_or_insert(answer.sent);
    }

    assert_eq!(acquire.requests.first_sent(), first_sent);
    assert_eq!(acquire.requests.open_until(), None);
}

/// The samples' use-by lies in the year 2023.
#[test(wire)]
async fn every_script_with_a_use_by_refuses_a_late_request() {
    let redis = EngineOnRedis::new().await;
    let until = Instant::now() + LIMIT;
    let connection = redis.engine.background.connection(until).await.unwrap();
    let declares_use_by = |line: &str| line.starts_with("-- ARGV") && line.contains(" use_by ");

    let mut tried = 0;
    for spec in all_specs() {
        let target = samples::target(spec, Name::new("late").unwrap());
        let steps = samples::steps(&target, &samples::owner(spec));
        for call in steps.iter().filter_map(samples::call_of) {
            let source = call.0.ordinary_source();
            if source.lines().any(declares_use_by) {
                let reply = connection.evaluate(&call, None).await.unwrap();
                assert_eq!(ScriptReply::parse(&reply).unwrap().status, status::LATE, "{source:.40}");
                tried += 1;
            }
        }
    }

    assert!(tried > 20, "{tried}");
    assert_eq!(redis.ask::<u64>(&["DBSIZE"]).await, 0);
}
