//! Connections that die without a reset while new connections work, as when a firewall drops its state.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use lockkeeper::{Effect, Error, Lease, MutexGuard};
use lockkeeper_redis_model::{Entrance, Fault, Step};
use tokio::time::{sleep, timeout};

use crate::fixture::{Client, MASTER, Model, Setup, locking, ms, secs, soon, timed, wait_until};

/// A keeper that has opened its connections for callers and for renewals.
async fn used_keeper(model: &Model, parameters: &str) -> Client {
    let client = model.connect(parameters).await.unwrap();
    client.mutex("used").lock().await.unwrap().unlock().await.unwrap();
    client
}

fn silence(model: &Model, client: &Client) {
    model.begin(Fault::SilentConnections(client.process, MASTER));
}

/// Repeats a call until it succeeds.
async fn wait_for_success<T, E>(what: &str, call: impl AsyncFn() -> Result<T, E>) {
    let repeating = async {
        while call().await.is_err() {
            sleep(ms(5)).await;
        }
    };
    soon(what, repeating).await;
}

/// Asserts that no hold is lost within `length`.
async fn assert_kept(guards: &[MutexGuard], length: Duration) {
    let losses = select_all(guards.iter().map(|guard| Box::pin(guard.lost())));
    if let Ok((reason, index, _)) = timeout(length, losses).await {
        panic!("{}: {reason}", guards[index].name());
    }
}

/// No lock was held during the outage, so the keeper has not noticed that its renewal connection is dead.
#[test(paused)]
async fn the_next_hold_after_an_outage_survives() {
    let model = Model::new(Setup::Server, 0);
    let client = used_keeper(&model, "").await;
    let mutex = client.mutex("next");

    silence(&model, &client);
    wait_for_success("a lock afterwards", async || mutex.try_lock().await).await;

    let guard = mutex.lease(Lease::renewed(ms(1_500))).lock().await.unwrap();
    assert_kept(&[guard], secs(4)).await;
}

/// The keeper's next regular attempt to connect would come too late for the new hold.
#[test(paused)]
async fn a_renewal_does_not_wait_for_the_backoff_from_an_outage() {
    let model = Model::new(Setup::Server, 0);
    let client = model.connect("connect-timeout=30s").await.unwrap();
    let guard = client.mutex("before").lock().await.unwrap();

    // The dropped guard makes the keeper try to reconnect in the background, for its release.
    let outage = model.begin(Fault::OutOfConnections(MASTER));
    model.kill_clients(MASTER);
    drop(guard);
    sleep(secs(2)).await;

    // The outage ends just when one more of those attempts has failed.
    let attempts = || model.attempts(&client, Entrance::Node(MASTER));
    let before = attempts();
    wait_until("an attempt", || attempts() > before).await;
    sleep(ms(5)).await;
    model.end(outage);

    let lease = ms(500);
    let guard = client.mutex("next").lease(Lease::renewed(lease)).lock().await.unwrap();
    assert_kept(&[guard], lease * 3 / 2).await;
}

/// Very short waits end before they can detect a dead connection. The keeper must replace it anyway, but must keep one
/// that is only slow.
#[test(paused)]
async fn a_silent_connection_is_replaced_though_nobody_waits_long() {
    let model = Model::new(Setup::Server, 0);
    let client = used_keeper(&model, "").await;
    let brief = client.mutex("brief").max_wait(ms(5));
    let dropped = client.mutex("dropped");

    // Calls that end by their own wait timeout.
    silence(&model, &client);
    wait_for_success("a reply on a new connection", async || brief.lock().await).await;

    // Calls that their caller drops.
    silence(&model, &client);
    let dropped_call = async || timeout(ms(5), dropped.lock()).await;
    wait_for_success("a reply on a new connection", dropped_call).await;

    // Replies now take longer than these calls wait, but they do arrive. The 120 calls may open only a few connections.
    model.set_latency(client.process, MASTER, ms(8));
    let connections = model.accepted_connections();
    for _ in 0..60 {
        drop(brief.lock().await);
        drop(dropped_call().await);
    }
    let made = model.accepted_connections() - connections;
    assert!(made < 5, "{made} new connections replaced one that was only slow");
}

#[test(paused)]
async fn many_callers_share_one_attempt_to_connect() {
    let model = Model::new(Setup::Server, 0);
    let client = used_keeper(&model, "").await;
    model.kill_clients(MASTER);
    sleep(secs(1)).await;
    let before = model.accepted_connections();

    let mutexes: Vec<_> = (0..100).map(|number| client.mutex(format!("lock{number}"))).collect();
    let _guards = try_join_all(mutexes.iter().map(|mutex| mutex.lock())).await.unwrap();

    assert_eq!(model.accepted_connections() - before, 1);
}

/// Each reply takes longer than the 250 ms after which a request is hedged, but comes before a new connection is open.
#[test(paused)]
async fn a_slow_server_keeps_its_connection() {
    let model = Model::new(Setup::Server, 0);
    let client = model.connect("").await.unwrap();
    let latch = client.latch("slow");
    latch.count().await.unwrap();

    model.set_latency(client.process, MASTER, ms(200));
    let earlier = model.history(|history| history.requests.len());
    for _ in 0..5 {
        latch.count().await.unwrap();
    }

    let connections: Vec<_> = model.history(|history| {
        let requests = history.requests[earlier..].iter();
        let scripts = requests.filter(|request| request.is("EVALSHA"));
        scripts.map(|request| request.connection).collect()
    });
    assert_eq!(connections, [connections[0]; 5]);
}

/// A broken connection makes all holds due, so they are renewed in one batch, which begins with the long lease.
#[test(paused)]
async fn a_batch_of_renewals_connects_at_the_pace_of_its_shortest_lease() {
    let model = Model::new(Setup::Server, 0);
    let client = model.connect("connect-timeout=30s").await.unwrap();
    let long = client.mutex("long").lock().await.unwrap();
    let short = client.mutex("short").lease(Lease::renewed(secs(2)));
    let short = short.lock().await.unwrap();

    // The first new connection hangs, as after a lost packet.
    model.kill_clients(MASTER);
    soon("a new connection", model.next(Step::Accept)).await;
    silence(&model, &client);

    assert_kept(&[long, short], ms(2_500)).await;
}

#[test(paused)]
async fn a_frozen_server_is_unreachable_within_the_connect_timeout() {
    let model = Model::new(Setup::Server, 0);
    model.begin(Fault::Frozen(MASTER));

    let (result, took) = timed(model.connect("connect-timeout=200ms")).await;

    assert!(result.is_err_and(|error| error.is_unreachable()));
    assert!(took <= ms(400), "{took:?}");
}

/// The callers' connection does not exist yet. The kernel accepts it, but no reply follows.
#[test(paused)]
async fn the_wait_timeout_covers_connecting_too() {
    let model = Model::new(Setup::Server, 0);
    let client = model.connect("").await.unwrap();
    let mutex = client.mutex("name").max_wait(ms(100));
    let frozen = model.begin(Fault::Frozen(MASTER));

    for _ in 0..3 {
        let (result, took) = timed(mutex.lock()).await;
        assert!(result.is_err() && took <= ms(101), "{result:?} {took:?}");
    }

    model.end(frozen);
    wait_for_success("a grant", async || mutex.lock().await).await;
}

#[test(paused)]
async fn the_signal_connection_is_pinged_only_while_a_caller_waits_and_replaced_when_it_is_silent() {
    let model = Model::new(Setup::Server, 0);
    let [holder, waiter] = [model.connect("").await.unwrap(), model.connect("").await.unwrap()];
    let guard = holder.mutex("name").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("name"));
    sleep(secs(4)).await;
    assert!(model.count(&waiter, "PING") >= 2);

    // The first interval may have had traffic, the second ends with a ping, and the third without its reply.
    let subscriptions = model.count(&waiter, "SUBSCRIBE");
    silence(&model, &waiter);
    sleep(secs(4)).await;
    assert!(model.count(&waiter, "SUBSCRIBE") > subscriptions);

    guard.unlock().await.unwrap();
    drop(waiting.await.unwrap().unwrap());
    sleep(secs(5)).await;
    let pings = model.count(&waiter, "PING");
    sleep(secs(5)).await;
    assert_eq!(model.count(&waiter, "PING"), pings);
}

#[test(paused)]
async fn a_server_that_is_down_fails_calls_in_their_time_and_without_effect() {
    let model = Model::new(Setup::Server, 0);
    let client = model.connect("").await.unwrap();
    let mutex = client.mutex("a").max_wait(ms(50));
    mutex.lock().await.unwrap().unlock().await.unwrap();
    let down = model.crash(MASTER);
    sleep(ms(10)).await;

    // The pauses between the attempts to connect soon exceed the calls' time.
    for _ in 0..20 {
        let (result, took) = timed(mutex.lock()).await;
        assert_matches!(
            result,
            Err(Error::Unreachable {
                effect: Effect::None,
                ..
            })
        );
        assert!(took <= ms(50), "{took:?}");
    }

    model.end(down);
    drop(soon("a grant", client.mutex("a").lock()).await.unwrap());
}
