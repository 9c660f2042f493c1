//! The cheap requests for a mutex that nobody else wants, and what makes them give way to the general scripts.
//!
//! An acquire first tries a *small script*, which grants only a free lock without waiters, with the server time as its
//! token. In any other case it *declines*, and the general script follows. A release in the plain layout works alike.
//! In Redisson's layout it is *native*: `HDEL`, `PUBLISH` and `EXISTS` in one request, without a script.

use std::assert_matches;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::backend::embedded::tests::HandClock;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::base::kind::ObjectKind;
use crate::engine::{Cause, EntryRequest, FAIR_MUTEX, IfBusy, Notice};
use crate::error::{Effect, Refusal};

/// The member of the clock key whose score is the high-water mark. Every new token must exceed that score.
const HIGH_WATER_MARK: &str = "";

/// An engine with its connection open and its scripts loaded.
async fn warm_engine() -> EngineOnRedis {
    let redis = EngineOnRedis::new().await;
    let loaded = crate::Keeper::builder().load_scripts(&redis.server.url()).await;
    loaded.unwrap()[0].result.as_ref().unwrap();
    redis.inspect(&target(Layout::Plain, "other")).await;
    redis
}

/// The release of a holder that knows of no waiter.
async fn unlock(redis: &EngineOnRedis, hold: &Acquire) -> Result<Released, StepError> {
    let step = Release {
        is_uncontended: true,
        ..Release::new(&hold.target, &hold.owner)
    };
    Ok(redis.perform(step).await?.reply.outcome)
}

/// An acquire that joins the server's queue if the lock is busy.
fn waiting(target: &Arc<Target>, owner: &str) -> Acquire {
    Acquire {
        if_busy: IfBusy {
            entry: Some(EntryRequest { grace_ms: 20_000 }),
            ..IfBusy::GIVE_UP
        },
        ..asking(target, &Owner::from_text(owner))
    }
}

/// Sends a step of another process, so that the engine under test does not learn of it.
async fn of_other_process(redis: &EngineOnRedis, step: Acquire) -> Acquired {
    let other = connecting(&redis.server.url(), &redis.keeper).await.unwrap();
    let engine: &dyn Engine = &*other;
    engine
        .ask(StepOrigin::Background, step, LONG_TIMEOUT)
        .await
        .unwrap()
        .reply
}

/// Most pairs of acquire and release are uncontended, so each further command slows down most users.
#[test(wire, paused)]
async fn a_pair_takes_two_requests_and_few_commands() {
    let _stopped = stop_timers();
    let redis = warm_engine().await;

    // The total counts each script call, and each command that a script runs. A script's header gives that number.
    for (layout, scripts, commands) in [
        // A script with 7 commands, and the 3 of the native release.
        (Layout::Redisson, 1, 1 + 7 + 3),
        // Two scripts, with 6 and with 4 commands.
        (Layout::Plain, 2, 2 + 6 + 4),
    ] {
        let step = asking(&target(layout, &format!("{layout:?}")), &owner());
        redis.ask::<()>(&["CONFIG", "RESETSTAT"]).await;

        let pair = async {
            redis.granted(&step).await;
            unlock(&redis, &step).await
        };
        assert_eq!(redis.counting(pair).await, (FREED, 2));
        assert_eq!(redis.server.calls("evalsha").await, scripts);

        let mut total = 0;
        for command in "evalsha time exists zcount zscore zadd pexpire hset hdel publish set getrange del".split(' ') {
            total += redis.server.calls(command).await;
        }
        assert_eq!(total, commands, "{layout:?}");
        assert_eq!(redis.server.keys().await, [""; 0]);
    }
}

#[test(wire)]
async fn a_retry_of_a_small_grant_gets_the_same_token() {
    let redis = warm_engine().await;
    for layout in BOTH {
        let step = asking(&target(layout, &format!("{layout:?}")), &owner());
        let granted = redis.granted(&step).await;

        // The lock has the lease of 30 s as its TTL. So has the grant record, where it is a key of its own.
        for key in [Some(step.target.key()), step.target.grant_key_if_used()]
            .into_iter()
            .flatten()
        {
            assert!((1..=30_000).contains(&redis.ask::<i64>(&["PTTL", key]).await));
        }

        assert_eq!(redis.granted(&step).await, granted);
    }
}

/// The small script would decline the owner's own lock. A slow server has no time for two requests within one timeout.
#[test(wire, paused)]
async fn the_retry_of_an_unanswered_acquire_takes_one_request() {
    let _stopped = stop_timers();
    let redis = warm_engine().await;
    let step = asking(&target(Layout::Redisson, "a"), &owner());
    let granted = redis.granted(&step).await;

    // Record a request of this owner id that never gets its reply.
    let unanswered = step.requests.sending(redis.engine.server.now());
    drop(unanswered);

    assert_eq!(redis.counting(redis.granted(&step)).await, (granted, 1));
}

#[test(wire)]
async fn the_general_script_decides_what_is_unusual() {
    for layout in BOTH {
        let redis = warm_engine().await;
        let acquire = async |name| redis.acquire(&asking(&target(layout, name), &owner())).await;

        // An acquire reports a key of another type.
        redis.ask::<()>(&["RPUSH", "list", "x"]).await;
        let list = StepError::none(Cause::WrongKind(ObjectKind::Other("list")));
        assert_eq!(acquire("list").await, Err(list.clone()));

        // So does a release. It tries its cheap request only once the engine no longer takes the name for contended.
        redis.engine.forget_contention();
        assert_eq!(
            unlock(&redis, &asking(&target(layout, "list"), &owner())).await,
            Err(list)
        );

        // The name's last token is far ahead of the server time, so the next one must follow that token.
        redis.ask::<()>(&["ZADD", CLOCK_KEY, "5000000000000000", "ahead"]).await;
        assert_eq!(acquire("ahead").await, Ok(Acquired::granted(5_000_000_000_000_001, 1)));

        // The same for the token of Redisson's fenced lock.
        let peer_token = ["SET", "redisson_lock_token:{fenced}", "6000000000000000"];
        redis.ask::<()>(&peer_token).await;
        assert_eq!(acquire("fenced").await, Ok(Acquired::granted(6_000_000_000_000_001, 1)));

        // The same for the high-water mark, which applies to all names.
        redis
            .ask::<()>(&["ZADD", CLOCK_KEY, "7000000000000000", HIGH_WATER_MARK])
            .await;
        assert_eq!(acquire("free").await, Ok(Acquired::granted(7_000_000_000_000_001, 1)));
    }
}

/// After a decline or a busy reply, the engine skips the small script for a second. Its clock here moves only by hand.
#[test(wire, paused)]
async fn only_the_first_attempt_pays_for_a_declined_script() {
    let _stopped = stop_timers();
    let redis = warm_engine().await;
    let clock = Arc::new(HandClock::default());
    let config = redis.engine.server.config.clone();
    let engine = RedisEngine::connect(config, clock.clone(), tokio::runtime::Handle::current()).await;
    let engine: &dyn Engine = &*engine.unwrap();
    let requests_for = async |name: &str| {
        let before = engine.round_trips();
        let step = asking(&target(Layout::Redisson, name), &owner());
        // The two clocks drift apart, which a long timeout tolerates.
        let timeout = Duration::from_mins(10);
        engine.ask(StepOrigin::Background, step, timeout).await.unwrap();
        engine.round_trips() - before
    };

    // The small script grants the free lock. It then declines the held one, and the general script follows.
    assert_eq!(requests_for("busy").await, 1);
    assert_eq!(requests_for("busy").await, 2);

    // Only the general script runs now, and each of its busy replies starts the second anew.
    for _ in 0..3 {
        clock.advance(Duration::from_millis(900));
        assert_eq!(requests_for("busy").await, 1);
    }

    // After a whole second, the engine tries the small script again.
    clock.advance(Duration::from_secs(1));
    assert_eq!(requests_for("busy").await, 2);

    // A high-water mark ahead of the clock concerns all names. After the decline for "a", "b" skips the small script.
    redis
        .ask::<()>(&["ZADD", CLOCK_KEY, "7000000000000000", HIGH_WATER_MARK])
        .await;
    assert_eq!(requests_for("a").await, 2);
    assert_eq!(requests_for("b").await, 1);
}

#[test(wire)]
async fn a_release_leaves_the_hold_of_another_owner() {
    let redis = warm_engine().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        redis.granted(&asking(&target, &owner())).await;
        assert_eq!(unlock(&redis, &asking(&target, &owner())).await, Ok(Released::NotThere));
        assert_eq!(redis.inspect(&target).await.holders.len(), 1);
    }
}

#[test(wire)]
async fn a_queued_waiter_unknown_to_the_holder_gets_the_lock() {
    let redis = warm_engine().await;
    let hold = asking(&target(Layout::Redisson, "a"), &owner());
    redis.granted(&hold).await;

    let subscription = redis.engine.listen(&hold.target.process_channel("waiter"));
    subscription.channel().becomes_live().await;
    of_other_process(&redis, waiting(&hold.target, "waiter:1")).await;

    assert_eq!(unlock(&redis, &hold).await, FREED);
    assert_eq!(redis.inspect(&hold.target).await.holders[0].owner.as_str(), "waiter:1");
    let is_told = async || matches!(subscription.channel().next_notice(), Some(Notice::Granted(..)));
    wait_until("the hand-off message", LONG_TIMEOUT, is_told).await;
}

#[test(wire)]
async fn a_fair_waiter_unknown_to_the_holder_is_woken() {
    let redis = warm_engine().await;
    let hold = asking(&target(Layout::Redisson, "a"), &owner());
    redis.granted(&hold).await;

    let fair = Arc::new(Target::new(&FAIR_MUTEX, hold.target.name.clone()));
    let subscription = redis.engine.listen(&fair.waiter_channel("waiter:1"));
    subscription.channel().becomes_live().await;
    of_other_process(&redis, waiting(&fair, "waiter:1")).await;

    // The one receiver of a message is the fair waiter.
    assert_eq!(unlock(&redis, &hold).await, Ok(Released::Freed { receivers: 1 }));
}

/// A *yield* leaves the lock free for a client that polls. Its length depends on the time since the last yield, so the
/// first release that meets a poller must store its time.
#[test(wire)]
async fn a_poller_unknown_to_the_holder_starts_the_count_for_a_yield() {
    for layout in BOTH {
        let redis = warm_engine().await;
        let hold = asking(&target(layout, "a"), &owner());
        redis.granted(&hold).await;

        let polling = Acquire {
            if_busy: IfBusy {
                polls_for_ms: Some(60_000),
                ..IfBusy::GIVE_UP
            },
            ..asking(&hold.target, &owner())
        };
        of_other_process(&redis, polling).await;

        // The first field of the yield record is the time from which the next yield counts, or 0 if there is none yet.
        let yield_record = async || redis.ask::<String>(&["GET", hold.target.yield_key()]).await;
        let is_counting = async || !yield_record().await.starts_with("0 ");
        assert!(!is_counting().await);

        assert_eq!(unlock(&redis, &hold).await, FREED);
        assert!(is_counting().await);
    }
}

#[test(wire)]
async fn a_full_server_refuses_acquires_and_performs_releases() {
    for layout in BOTH {
        let redis = warm_engine().await;
        let step = asking(&target(layout, "a"), &owner());
        redis.granted(&step).await;

        redis.ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]).await;
        assert_eq!(unlock(&redis, &step).await, FREED);

        let error = redis.acquire(&step).await.unwrap_err();
        assert_matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _));
        assert_eq!(error.effect, Effect::None);
        assert!(!redis.ask::<bool>(&["EXISTS", "a"]).await);
    }
}

#[test(wire = ["hdel", "publish", "exists"])]
async fn a_native_release_needs_only_hdel(forbidden: &str) {
    let redis = warm_engine().await;
    let step = asking(&target(Layout::Redisson, "a"), &owner());
    redis.granted(&step).await;
    redis
        .ask::<()>(&["ACL", "SETUSER", "default", &format!("-{forbidden}")])
        .await;

    let released = unlock(&redis, &step).await;
    let is_held = redis.ask::<i64>(&["PTTL", "a"]).await > 0;

    if forbidden == "hdel" {
        assert!(is_held);
        let error = released.unwrap_err();
        assert!(format!("{error:?}").contains("'hdel'"), "{error:?}");
    } else {
        assert!(!is_held);
        assert_eq!(released, FREED);
    }
}

/// Starts a proxy that replaces the reply to a successful `HDEL` with an error of its own. Returns its URL.
async fn start_proxy_that_garbles_hdel(server: &RedisServer) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = server.address();
    let url = format!("redis://{}", listener.local_addr().unwrap());

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, to_client) = client.into_split();
            let (from_server, mut to_server) = TcpStream::connect(upstream).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
            tokio::spawn(forward_replies_except_hdel(from_server, to_client));
        }
    });
    url
}

async fn forward_replies_except_hdel(from_server: OwnedReadHalf, mut to_client: OwnedWriteHalf) {
    let mut lines = BufReader::new(from_server).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // `HDEL` replies 2, for the owner's field and the grant record.
        let line = if line == ":2" {
            "-ERR the backend is gone"
        } else {
            &line
        };
        drop(to_client.write_all(format!("{line}\r\n").as_bytes()).await);
    }
}

#[test(wire)]
async fn an_unknown_error_for_hdel_is_not_taken_for_a_lost_hold() {
    let server = RedisServer::start();
    let url = start_proxy_that_garbles_hdel(&server).await;
    let redis = EngineOnRedis::through(server, &url, |config| config).await;
    let hold = asking(&target(Layout::Redisson, "a"), &owner());
    redis.granted(&hold).await;

    let released = unlock(&redis, &hold).await;
    assert_eq!(released.map_err(|error| error.effect), Err(Effect::Possible));
}
