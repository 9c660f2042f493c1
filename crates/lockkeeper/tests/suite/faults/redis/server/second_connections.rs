//! What the client sends on a new connection, after the first one has closed or fallen silent.
//!
//! A *hedge* is the copy of an unanswered request that the client sends on a new connection. The server recognises it
//! by an idempotency key, which it keeps for a minute. A count-down from 5 must therefore end at 4, and never at 3.

use std::pin::pin;
use std::time::Duration;

use lockkeeper::{Effect, Error, Keeper, Lease, LossReason};
use lockkeeper_testkit::{Matcher, Proxy, RedisServer, wait_until};
use redis::cmd;

use crate::faults::redis::cluster::{SOON, soon};
use crate::fixture::HOUR;
use crate::fixture::clock::SteeredClock;

#[test(wire)]
async fn a_holder_finds_out_at_once_that_a_restart_has_lost_its_lock() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let guard = keeper.mutex("a").lease(Lease::renewed(HOUR)).lock().await.unwrap();
    server.restart_empty();
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
}

/// The state after a [`hedged_count_down`].
struct Outcome {
    /// The count on the server.
    count: u64,
    /// The effect that the call's error reports, if it failed.
    error_effect: Option<Effect>,
}

/// Counts a latch down from 5, and runs `meanwhile` between the unanswered first request and its hedge.
async fn hedged_count_down(meanwhile: impl AsyncFnOnce(&RedisServer, &SteeredClock)) -> Outcome {
    let server = RedisServer::start();
    let clock = SteeredClock::running();
    let proxy = Proxy::start(server.address());
    let keeper = Keeper::builder().clock(clock.clone()).connect(&proxy.url()).await;
    let latch = keeper.unwrap().latch("steps");

    // A first count-down loads the script.
    latch.try_set_count(6).await.unwrap();
    latch.count_down().await.unwrap();

    // The first request runs but gets no reply, and the hedge must wait for its connection.
    let _silent = proxy.on(Matcher::scripts().containing("steps")).nth(1).hold_replies();
    let connecting = proxy.on(Matcher::command("HELLO")).hold_requests();
    let count = async || server.query::<u64>(cmd("GET").arg("steps")).await;
    let mut counting = pin!(latch.count_down());
    tokio::select! {
        result = &mut counting => panic!("{result:?}"),
        () = wait_until("the first request", SOON, async || count().await == 4) => {}
    }

    meanwhile(&server, &clock).await;
    let _slow_replies = proxy.on(Matcher::scripts()).delay_replies(Duration::from_millis(20));
    connecting.release();
    let result = counting.await;
    Outcome {
        count: count().await,
        error_effect: result.as_ref().err().map(Error::effect),
    }
}

#[test(timed)]
async fn a_refused_hedge_does_not_deny_the_first_request() {
    let outcome = hedged_count_down(async |server, _| {
        server
            .query::<()>(cmd("ACL").arg(&["SETUSER", "default", "-@scripting"]))
            .await;
    })
    .await;

    assert_eq!(outcome.count, 4);
    assert_eq!(outcome.error_effect, Some(Effect::Possible));
}

/// The idempotency key expires during a suspend of 70 s, which the timers of tokio do not notice.
#[test(timed)]
async fn a_change_is_not_hedged_after_a_suspend() {
    let outcome = hedged_count_down(async |server, clock| {
        clock.put_forward(Duration::from_secs(70));

        // The keys that would have expired during the suspend are gone.
        for key in server.query::<Vec<String>>(cmd("KEYS").arg("*")).await {
            if (0..70).contains(&server.query::<i64>(cmd("TTL").arg(&key)).await) {
                server.query::<()>(cmd("DEL").arg(key)).await;
            }
        }
    })
    .await;

    assert_eq!(outcome.count, 4);
    assert_eq!(outcome.error_effect, Some(Effect::Possible));
}

/// A call gives up after 10 s of silence, but the time of a suspend does not count.
#[test(timed)]
async fn a_short_suspend_is_no_silence_of_the_server() {
    let outcome = hedged_count_down(async |_, clock| clock.put_forward(Duration::from_secs(12))).await;

    assert_eq!(outcome.count, 4);
    assert_eq!(outcome.error_effect, None);
}
