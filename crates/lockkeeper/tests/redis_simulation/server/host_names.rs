//! The host name of a `redis://` URL moves while the old master stays up.

use std::ops::Range;
use std::time::Duration;

use lockkeeper::HoldState;
use lockkeeper_redis_model::{DataKept, Deployment, Entrance, Fault, NodeId, Topology};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{Client, Model, Setup, Warnings, locking, ms, secs, timed, wait_until};

/// Enough for three lookups, the move and its pause.
const MOVES_WITHIN: Duration = secs(16);

pub(super) const OLD: NodeId = 0;
pub(super) const NEW: NodeId = 1;

/// Masters that know nothing of each other. The name points at [`OLD`].
pub(super) fn unrelated_masters() -> Model {
    Model::of(Setup::HostName, Deployment::new(Topology::Quorum, 0), 1)
}

/// A keeper whose connections all lead to `server`.
pub(super) async fn keeper_on(model: &Model, server: NodeId) -> Client {
    model.point_name(&[server]);
    let client = model.connect("").await.unwrap();
    assert!(locks_on(model, &client, server).await);
    client
}

pub(super) async fn locks_on(model: &Model, client: &Client, server: NodeId) -> bool {
    let name = format!("probe:{}", fastrand::u64(..));
    let _guard = client.mutex(&name).max_wait(MOVES_WITHIN).lock().await.unwrap();
    model.has(server, &name)
}

pub(super) async fn wait_for_move(model: &Model, client: &Client, server: NodeId) {
    let probing = async {
        while !locks_on(model, client, server).await {
            sleep(ms(100)).await;
        }
    };
    timeout(MOVES_WITHIN, probing).await.expect("the move");
}

async fn wait_for_lookups(model: &Model, count: usize) {
    for _ in 0..count {
        let before = model.lookups();
        wait_until("a lookup", || model.lookups() > before).await;
    }
}

/// Waits until the keeper has judged three more lookups.
async fn wait_for_verdict(model: &Model) {
    wait_for_lookups(model, 4).await;
}

/// The holder's lookups come a second after the waiter's, so the waiter moves first.
#[test(paused)]
async fn a_holder_that_moves_late_has_time_to_stop() {
    let model = unrelated_masters();
    let waiter = keeper_on(&model, OLD).await;
    sleep(secs(1)).await;
    let holder = keeper_on(&model, OLD).await;
    let guard = holder.mutex("seat").lock().await.unwrap();

    model.point_name(&[NEW]);
    let waiting = locking(&waiter.mutex("seat").max_wait(MOVES_WITHIN * 2));
    timeout(MOVES_WITHIN, guard.lost()).await.unwrap();
    let lost = Instant::now();

    let (_, granted) = waiting.await.unwrap().unwrap();
    assert!(granted >= lost + secs(1), "{lost:?} {granted:?}");
}

#[test(paused)]
async fn a_new_master_that_refuses_a_connection_is_not_left() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    let other = keeper_on(&model, NEW).await;
    wait_for_move(&model, &client, NEW).await;
    let _held = other.mutex("held").lock().await.unwrap();
    model.point_name(&[OLD]);

    // A wait opens the connection for signals.
    model.begin(Fault::OutOfConnections(NEW));
    let waiter = locking(&client.mutex("held").max_wait(MOVES_WITHIN));
    sleep(secs(3)).await;

    assert_eq!(model.channels(OLD), [""; 0]);
    assert!(!waiter.is_finished());
}

/// The name may have been rolled back, so that new processes lock on the old master.
#[test(paused)]
async fn a_name_that_leads_back_to_an_unrelated_master_is_a_standoff() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    model.point_name(&[NEW]);
    wait_for_move(&model, &client, NEW).await;
    let guard = client.mutex("held").lock().await.unwrap();

    model.point_name(&[OLD]);
    timeout(secs(8), guard.lost()).await.unwrap();
    let error = client.mutex("name").max_wait(secs(60)).lock().await.unwrap_err();
    assert!(error.to_string().contains("demote one"), "{error}");

    model.crash(NEW);
    let guard = client.mutex("name").max_wait(secs(30)).lock().await;
    assert!(guard.is_ok() && model.has(OLD, "name"), "{guard:?}");
}

#[test(paused)]
async fn a_master_that_freezes_briefly_is_not_left_for_one_that_is_listed_beside_it() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    model.point_name(&[OLD, NEW]);

    let frozen = model.begin(Fault::Frozen(OLD));
    drop(client.mutex("name").max_wait(secs(10)).lock().await.unwrap_err());
    model.end(frozen);
    model.point_name(&[OLD]);

    assert!(locks_on(&model, &client, OLD).await);
}

#[test(paused)]
async fn a_silent_address_delays_no_lookup_and_gets_few_connections() {
    for parameters in ["", "connect-timeout=10s"] {
        let model = unrelated_masters();
        model.point_name(&[OLD]);
        let client = model.connect(parameters).await.unwrap();
        model.begin(Fault::Frozen(NEW));
        model.point_name(&[OLD, NEW]);

        sleep(secs(60)).await;

        assert!(model.lookups() >= 30, "{parameters}: {}", model.lookups());
        let attempts = model.attempts(&client, Entrance::Node(NEW));
        assert!((1..=12).contains(&attempts), "{parameters}: {attempts}");
    }
}

#[test(paused)]
async fn only_three_lookups_in_a_row_move_a_keeper_to_an_unrelated_master() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;

    for (server, lookups) in [(NEW, 2), (OLD, 1), (NEW, 2), (OLD, 1)] {
        model.point_name(&[server]);
        wait_for_lookups(&model, lookups).await;
    }

    assert_eq!(client.interruptions(), 0);
}

#[test(paused)]
async fn a_new_connection_passes_over_an_unrelated_master() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;

    model.point_name(&[NEW]);
    model.kill_clients(OLD);

    assert!(locks_on(&model, &client, OLD).await);
}

/// As a pod does that is started again with another address.
#[test(paused)]
async fn a_fresh_server_in_place_of_a_dead_one_costs_only_the_pause_of_a_restart() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;

    model.crash(OLD);
    model.restart(NEW, DataKept::Nothing);
    model.point_name(&[NEW]);

    let (is_there, took) = timed(locks_on(&model, &client, NEW)).await;
    assert!(is_there && (secs(2)..secs(3)).contains(&took), "{took:?}");
}

#[test(paused)]
async fn a_name_that_lists_a_replica_first_reaches_its_master() {
    let model = Model::new(Setup::HostName, 1);
    model.point_name(&[NEW, OLD]);
    let client = model.connect("").await.unwrap();

    let (is_there, took) = timed(locks_on(&model, &client, OLD)).await;

    assert!(is_there && took < ms(100), "{took:?}");
}

/// A keeper that has followed the name to the promoted replica, while the old master stays up.
pub(super) async fn moved_keeper(model: &Model) -> Client {
    let client = keeper_on(model, OLD).await;
    model.promote(NEW);
    model.point_name(&[NEW]);
    wait_for_move(model, &client, NEW).await;
    client
}

#[test(paused)]
async fn a_name_that_lists_both_masters_leads_to_the_promoted_one_with_one_warning() {
    let model = Model::new(Setup::HostName, 1);
    let warnings = Warnings::collect();
    model.promote(NEW);
    model.point_name(&[OLD, NEW]);

    let client = model.connect("").await.unwrap();

    assert!(locks_on(&model, &client, NEW).await);
    sleep(secs(60)).await;
    assert!(locks_on(&model, &client, NEW).await);
    assert_eq!(warnings.count("two masters"), 1);
}

#[test(paused)]
async fn a_brief_stale_answer_stops_the_acquires_but_loses_no_hold() {
    let model = Model::new(Setup::HostName, 1);
    let client = moved_keeper(&model).await;
    let guard = client.mutex("held").lock().await.unwrap();

    model.point_name(&[OLD]);
    wait_for_lookups(&model, 1).await;
    sleep(ms(100)).await;
    let error = client.mutex("other").max_wait(secs(1)).lock().await.unwrap_err();
    assert!(error.to_string().contains("demote one"), "{error}");
    model.point_name(&[NEW]);

    let (is_there, took) = timed(locks_on(&model, &client, NEW)).await;
    assert!(is_there && took < secs(3), "{took:?}");
    assert_eq!(guard.state(), HoldState::Held);
}

#[derive(Clone, Copy, Debug)]
enum StandoffEnd {
    NameLeadsForward,
    OldIsDemoted,
    NewIsDemoted,
    OldIsGone,
    NewIsGone,
    /// The restart gives the old master another replication id.
    OldRestarts,
    FiveMinutes,
}

/// How a standoff ends, on which master the keeper then locks, and after how many seconds.
const STANDOFF_ENDS: [(StandoffEnd, NodeId, Range<u64>); 7] = [
    (StandoffEnd::NameLeadsForward, NEW, 4..8),
    (StandoffEnd::OldIsDemoted, NEW, 4..8),
    (StandoffEnd::NewIsDemoted, OLD, 4..10),
    (StandoffEnd::OldIsGone, NEW, 16..22),
    (StandoffEnd::NewIsGone, OLD, 19..25),
    (StandoffEnd::OldRestarts, OLD, 280..300),
    (StandoffEnd::FiveMinutes, OLD, 280..300),
];

#[test(paused)]
async fn a_standoff_ends_with_a_pause_once_only_one_master_is_left() {
    for (end, master, seconds) in STANDOFF_ENDS {
        let model = Model::new(Setup::HostName, 1);
        let client = moved_keeper(&model).await;
        model.point_name(&[OLD]);
        sleep(secs(10)).await;

        match end {
            StandoffEnd::NameLeadsForward => model.point_name(&[NEW]),
            StandoffEnd::OldIsDemoted => model.demote(OLD, NEW),
            StandoffEnd::NewIsDemoted => model.demote(NEW, OLD),
            StandoffEnd::OldIsGone => drop(model.crash(OLD)),
            StandoffEnd::NewIsGone => drop(model.crash(NEW)),
            StandoffEnd::OldRestarts => model.restart(OLD, DataKept::All),
            StandoffEnd::FiveMinutes => {}
        }

        let (guard, took) = timed(client.mutex("name").max_wait(secs(600)).lock()).await;
        assert!(guard.is_ok() && model.has(master, "name"), "{end:?} {guard:?}");
        assert!(seconds.contains(&took.as_secs()), "{end:?} {took:?}");
    }
}

/// The restart gives the old master another replication id, so nothing orders the two any more.
#[test(paused)]
async fn a_promoted_master_that_was_given_up_is_followed_again_after_a_demotion() {
    let model = Model::new(Setup::HostName, 1);
    let client = moved_keeper(&model).await;
    model.restart(OLD, DataKept::All);
    model.point_name(&[OLD]);
    let frozen = model.begin(Fault::Frozen(NEW));
    drop(client.mutex("name").max_wait(secs(60)).lock().await.unwrap());

    model.end(frozen);
    model.point_name(&[NEW]);
    sleep(secs(3)).await;
    let error = client.mutex("name").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("two masters"), "{error}");

    model.demote(OLD, NEW);
    wait_for_move(&model, &client, NEW).await;
}

#[test(paused)]
async fn a_closed_keeper_follows_the_name_while_a_view_keeps_its_lock() {
    let model = Model::new(Setup::HostName, 1);
    let client = keeper_on(&model, OLD).await;
    let _view = client.mutex("kept").lock().await.unwrap().view();
    client.close().await;

    model.promote(NEW);
    model.point_name(&[NEW]);
    sleep(secs(100)).await;

    assert!(model.has(NEW, "kept"));
}

#[test(paused)]
async fn a_closed_keeper_looks_nothing_up() {
    let model = Model::new(Setup::HostName, 0);
    let client = keeper_on(&model, OLD).await;

    client.close().await;
    let lookups = model.lookups();
    sleep(secs(10)).await;

    assert_eq!(model.lookups(), lookups);
}

#[test(paused)]
async fn a_name_that_leads_to_a_replica_is_followed_only_after_its_promotion() {
    let model = Model::new(Setup::HostName, 1);
    let client = keeper_on(&model, OLD).await;

    model.point_name(&[NEW]);
    wait_for_verdict(&model).await;
    assert!(locks_on(&model, &client, OLD).await);

    model.promote(NEW);
    wait_for_move(&model, &client, NEW).await;
}

#[test(paused)]
async fn another_address_of_the_same_server_costs_one_connection() {
    let model = Model::new(Setup::HostName, 0);
    let client = keeper_on(&model, OLD).await;

    model.point_name_at_proxy();
    wait_for_lookups(&model, 7).await;

    assert!(locks_on(&model, &client, OLD).await);
    assert_eq!(model.attempts(&client, Entrance::Proxy), 1);
}

#[test(paused)]
async fn a_lookup_that_fails_changes_nothing() {
    let model = Model::new(Setup::HostName, 0);
    let client = keeper_on(&model, OLD).await;
    let guard = client.mutex("held").lock().await.unwrap();

    model.point_name(&[]);
    wait_for_verdict(&model).await;

    assert!(locks_on(&model, &client, OLD).await);
    assert_eq!(guard.state(), HoldState::Held);
}

/// Otherwise the next run of a nightly job would lock on the old master.
#[test(paused)]
async fn an_idle_keeper_follows_the_name() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;

    model.point_name(&[NEW]);
    sleep(MOVES_WITHIN).await;

    assert!(locks_on(&model, &client, NEW).await);
}
