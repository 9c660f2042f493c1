//! A master restarts, and keepers that knew it acquire nothing there for two seconds.

use std::time::Duration;

use futures_util::future::{join, try_join_all};
use lockkeeper::{Effect, Error, HoldState, Keeper, Lease, LossReason, Refusal};
use lockkeeper_redis_model::{DataKept, Deployment, Fault, Restart, Step, Topology};
use tokio::time::{Instant, sleep};

use crate::fixture::{Client, MASTER, Model, REPLICA, SOON, Setup, locking, ms, secs, soon, timed, wait_until};

const PAUSE: Duration = secs(2);

/// A call with this wait timeout fails if it meets the whole pause.
const BRIEFLY: Duration = ms(1_500);

fn one_server() -> Model {
    Model::new(Setup::Server, 0)
}

/// A keeper that has acquired a lock on the server's present run.
async fn used_keeper(model: &Model, parameters: &str) -> Client {
    let client = model.connect(parameters).await.unwrap();
    assert_acquires_without_pause(&client).await;
    client
}

async fn assert_acquires_without_pause(keeper: &Keeper) {
    let guard = keeper.mutex("free").max_wait(BRIEFLY).lock().await;
    guard.unwrap().unlock().await.unwrap();
}

#[track_caller]
fn assert_names_the_restart(error: &Error) {
    let refusal = match error {
        Error::Refused { refusal, .. } => Some(*refusal),
        _ => None,
    };
    assert_eq!(refusal, Some(Refusal::NotReady), "{error:?}");
    assert!(error.to_string().contains("has restarted"), "{error}");
}

/// The master is back before any failover.
#[test(paused)]
async fn holders_have_time_to_stop_behind_sentinels() {
    let model = Model::new(Setup::Sentinel, 1);
    // The replica's new copy would delay confirmed grants too, and could hide a missing pause.
    let holder = model.connect("replicas=0").await.unwrap();
    let waiter = model.connect("replicas=0").await.unwrap();
    let guard = holder.mutex("row").lock().await.unwrap();
    let waiting = locking(&waiter.mutex("row").max_wait(SOON));
    model.wait_for_subscriber(MASTER, "row").await;

    model.restart(MASTER, DataKept::Nothing);
    soon("the loss", guard.lost()).await;
    let lost = Instant::now();

    let (_, granted) = waiting.await.unwrap().unwrap();
    assert!(granted >= lost + PAUSE / 2, "{lost:?} {granted:?}");
}

/// A crowd of tries, with leases that are shorter than the pause, on a keeper that has been idle.
#[test(paused)]
async fn tries_wait_out_the_pause() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    model.restart(MASTER, DataKept::All);
    sleep(secs(45)).await;

    let try_lock = async |number| {
        keeper
            .mutex(format!("row:{number}"))
            .lease(Lease::renewed(secs(1)))
            .try_lock()
            .await
    };
    let (guards, took) = timed(try_join_all((0..1_000).map(try_lock))).await;

    assert!(guards.unwrap().iter().all(|guard| guard.state() == HoldState::Held));
    assert!((PAUSE..PAUSE + secs(1)).contains(&took), "{took:?}");
}

#[test(paused)]
async fn a_try_does_not_wait_for_a_server_that_loads_its_data() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    let restart = Restart {
        loading: secs(60),
        ..Restart::keeping(DataKept::All)
    };
    model.end(model.begin(Fault::Down(MASTER, restart)));

    let (result, took) = timed(keeper.mutex("row").try_lock()).await;

    assert!(result.is_err() && took <= secs(2), "{result:?} {took:?}");
}

#[test(paused)]
async fn a_load_of_several_minutes_is_followed_by_the_pause() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    let loading = secs(300);
    model.end(model.begin(Fault::Down(
        MASTER,
        Restart {
            loading,
            ..Restart::keeping(DataKept::All)
        },
    )));

    let (guard, took) = timed(keeper.mutex("row").max_wait(2 * loading).lock()).await;

    assert!(guard.is_ok() && took >= loading + PAUSE, "{guard:?} {took:?}");
}

#[test(paused)]
async fn there_is_no_pause_once_the_server_has_been_up_for_a_minute() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;

    model.restart(MASTER, DataKept::Nothing);
    sleep(secs(61)).await;

    assert_acquires_without_pause(&keeper).await;
}

#[test(paused)]
async fn no_object_is_acquired_and_the_error_names_the_restart() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    let wait = ms(500);

    model.restart(MASTER, DataKept::Nothing);
    let semaphore = keeper.semaphore("semaphore").max_wait(wait);
    let counting = keeper.counting_semaphore("counting").max_wait(wait);
    semaphore.try_set_permits(1).await.unwrap();
    counting.try_set_permits(1).await.unwrap();
    let keys = model.keys(MASTER);

    let errors = tokio::join!(
        async { keeper.mutex("mutex").max_wait(wait).lock().await.err() },
        async { keeper.fair_mutex("fair").max_wait(wait).lock().await.err() },
        async { keeper.rwlock("read").max_wait(wait).read().await.err() },
        async { keeper.rwlock("write").max_wait(wait).write().await.err() },
        async { keeper.election("election").max_wait(wait).campaign().await.err() },
        async { semaphore.acquire().await.err() },
        async { counting.acquire().await.err() },
    );

    for error in <[_; 7]>::from(errors) {
        let error = error.expect("no grant");
        assert_names_the_restart(&error);
        assert_eq!(error.effect(), Effect::None);
    }
    let mut new_keys = model.keys(MASTER);
    new_keys.retain(|key| !keys.contains(key) && !key.starts_with("lockkeeper_process:"));
    assert_eq!(new_keys, [""; 0]);
    assert_eq!(counting.available_permits().await.unwrap(), 1);
}

#[test(paused)]
async fn holds_that_have_survived_are_not_paused() {
    let model = one_server();
    let keeper = model.connect("").await.unwrap();
    let mutex = keeper.mutex("kept").max_wait(ms(200));
    let guard = mutex.lock().await.unwrap();
    let writer = keeper.rwlock("written").write().await.unwrap();

    model.restart(MASTER, DataKept::All);
    guard.extend(Duration::from_mins(1)).await.unwrap();
    assert!(mutex.is_locked().await.unwrap());
    let reader = writer.downgrade().await.unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(reader.state(), HoldState::Held);
    assert_names_the_restart(&mutex.lock().await.unwrap_err());
}

#[test(paused)]
async fn the_pause_hides_the_loss_from_neither_a_fixed_lease_nor_an_upgrade() {
    let model = one_server();
    let keeper = model.connect("").await.unwrap();
    let fixed = keeper.mutex("fixed").lease(Lease::fixed(SOON * 10));
    let guard = fixed.lock().await.unwrap();
    let reader = keeper.rwlock("upgraded").read().await.unwrap();

    model.restart(MASTER, DataKept::Nothing);
    let ((reason, upgrade), took) = timed(join(guard.lost(), reader.try_upgrade())).await;

    assert_eq!(reason, LossReason::GoneOnServer);
    let (_, error) = upgrade.unwrap_err().into_parts();
    assert!(error.is_lost(), "{error}");
    assert!(took < PAUSE, "{took:?}");
}

#[test(paused)]
async fn a_second_restart_begins_the_pause_again() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    model.restart(MASTER, DataKept::Nothing);
    assert_names_the_restart(&keeper.mutex("a").max_wait(BRIEFLY).lock().await.unwrap_err());

    model.restart(MASTER, DataKept::Nothing);
    let (guard, took) = timed(keeper.mutex("a").lock()).await;

    drop(guard.unwrap());
    assert!(took >= PAUSE, "{took:?}");
}

#[test(paused)]
async fn a_new_connection_neither_ends_the_pause_nor_begins_it_again() {
    let model = one_server();
    let keeper = used_keeper(&model, "").await;
    let guard = keeper.mutex("lost").lock().await.unwrap();

    // The renewal that finds the loss begins the pause.
    model.restart(MASTER, DataKept::Nothing);
    soon("the loss", guard.lost()).await;
    model.kill_clients(MASTER);
    assert_names_the_restart(&keeper.mutex("a").max_wait(ms(500)).lock().await.unwrap_err());

    sleep(PAUSE).await;
    model.kill_clients(MASTER);
    assert_acquires_without_pause(&keeper).await;
}

#[test(paused)]
async fn other_shards_are_not_paused() {
    let model = Model::new(Setup::Cluster, 0);
    let keeper = used_keeper(&model, "").await;
    let restarting = model.master_for("{a}");
    assert_ne!(model.master_for("free"), restarting);
    let guard = keeper.mutex("{a}:lost").lock().await.unwrap();

    model.restart(restarting, DataKept::Nothing);
    soon("the loss", guard.lost()).await;

    assert_acquires_without_pause(&keeper).await;
    assert_names_the_restart(&keeper.mutex("{a}:new").max_wait(ms(500)).lock().await.unwrap_err());
}

#[test(paused)]
async fn a_first_connection_and_a_mere_reconnection_are_not_paused() {
    let model = one_server();
    model.restart(MASTER, DataKept::Nothing);
    let keeper = used_keeper(&model, "").await;

    model.kill_clients(MASTER);

    assert_acquires_without_pause(&keeper).await;
}

#[test(paused)]
async fn a_failover_is_not_paused() {
    // An old server would not be paused anyway.
    let deployment = Deployment {
        uptime: secs(3),
        ..Deployment::new(Topology::Sentinel, 1)
    };
    let model = Model::of(Setup::Sentinel, deployment, 1);
    let keeper = used_keeper(&model, "replicas=0").await;

    model.crash(MASTER);
    wait_until("the failover", || model.master_for("free") == REPLICA).await;
    // The other sentinels hear of it within a second.
    sleep(secs(1)).await;

    let (result, took) = timed(keeper.mutex("free").lock()).await;
    assert!(result.is_ok() && took < ms(100), "{result:?} {took:?}");
}

/// As behind a load balancer, which leads to a promoted replica after a failover.
#[test(paused)]
async fn another_master_that_has_been_up_for_long_is_not_paused() {
    let model = Model::of(Setup::Proxy, Deployment::new(Topology::Quorum, 0), 1);
    let keeper = used_keeper(&model, "").await;

    model.point_proxy(1);
    model.crash(MASTER);

    assert_acquires_without_pause(&keeper).await;
}

/// The keeper's attempt to connect for its renewals hangs, but a caller's new connection finds the restart.
#[test(paused)]
async fn the_holds_are_checked_at_once_although_an_earlier_attempt_hangs() {
    let model = one_server();
    let client = model.connect("connect-timeout=30s").await.unwrap();
    let guard = client.mutex("held").lock().await.unwrap();

    model.restart(MASTER, DataKept::Nothing);
    soon("a new connection", model.next(Step::Accept)).await;
    model.begin(Fault::SilentConnections(client.process, MASTER));
    sleep(ms(500)).await;
    client.latch("any").count().await.unwrap();

    let (_, took) = timed(guard.lost()).await;
    assert!(took < ms(100), "{took:?}");
}
