//! When a keeper connects to a sentinel. A busy fleet can keep sentinels from failing over.
//!
//! The URL has one address, so no other sentinel can stand in for the keeper's own.

use lockkeeper::Lease;
use lockkeeper_redis_model::{Entrance, Fault, Step};
use tokio::time::{sleep, timeout};

use super::{SENTINELS, subscribed_keeper};
use crate::fixture::{Client, MASTER, Model, SOON, Setup, ms, secs, soon};

const SENTINEL: usize = SENTINELS[0];

fn behind_one_sentinel() -> Model {
    let model = Model::new(Setup::SentinelService, 1);
    model.point_service(SENTINEL);
    model
}

fn forget_connections(model: &Model, client: &Client) {
    for node in [MASTER, SENTINEL] {
        model.begin(Fault::SilentConnections(client.process, node));
    }
}

#[test(paused)]
async fn a_sentinel_that_pauses_as_the_master_dies_gets_no_connection() {
    let model = behind_one_sentinel();
    let client = subscribed_keeper(&model).await;
    let _renewed = client.mutex("held").lock().await.unwrap();
    let before = model.attempts(&client, Entrance::SentinelService);

    model.begin(Fault::Frozen(SENTINEL));
    model.crash(MASTER);
    drop(client.mutex("free").max_wait(ms(600)).lock().await.unwrap_err());

    assert_eq!(model.attempts(&client, Entrance::SentinelService), before);
}

#[test(paused)]
async fn a_healthy_failover_opens_no_connection_to_a_sentinel() {
    let model = behind_one_sentinel();
    let client = subscribed_keeper(&model).await;
    let guard = client.mutex("held").lock().await.unwrap();
    let before = model.attempts(&client, Entrance::SentinelService);

    model.crash(MASTER);
    drop(client.mutex("free").max_wait(3 * SOON).lock().await.unwrap());
    drop(guard);

    assert_eq!(model.attempts(&client, Entrance::SentinelService), before);
}

/// The keeper has just asked the sentinel, so it needs as long as possible to find that connection dead.
#[test(paused)]
async fn a_short_lease_survives_a_nat_that_forgets_all_connections() {
    let lease = secs(3);
    let model = behind_one_sentinel();
    let client = subscribed_keeper(&model).await;
    let guard = client.mutex("held").lease(Lease::renewed(lease)).lock().await.unwrap();

    forget_connections(&model, &client);

    let lost = timeout(lease, guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
}

#[test(paused)]
async fn a_try_succeeds_right_after_a_nat_has_forgotten_all_connections() {
    let model = behind_one_sentinel();
    let client = subscribed_keeper(&model).await;
    let _held = client.mutex("held").lock().await.unwrap();

    forget_connections(&model, &client);

    drop(client.mutex("free").try_lock().await.unwrap());
}

/// Without this caller, the next attempt would begin five seconds after the one that hangs.
#[test(paused)]
async fn a_caller_does_not_wait_for_an_attempt_that_hangs() {
    let model = behind_one_sentinel();
    let client = model.connect_lazy("connect-timeout=1m");
    soon("the first attempt", model.next(Step::Accept)).await;
    model.begin(Fault::SilentConnections(client.process, SENTINEL));
    sleep(ms(500)).await;
    assert_eq!(model.count(&client, "HELLO"), 0);

    drop(client.mutex("free").max_wait(secs(3)).lock().await.unwrap());
}

#[test(paused)]
async fn a_caller_ends_the_backoff_of_a_sentinel_that_has_returned() {
    for outage in (20_000..25_000).step_by(700).map(ms) {
        let model = behind_one_sentinel();
        let down = model.crash(SENTINEL);
        let client = model.connect_lazy("");
        sleep(outage).await;

        model.end(down);

        drop(client.mutex("free").max_wait(ms(450)).lock().await.unwrap());
    }
}
