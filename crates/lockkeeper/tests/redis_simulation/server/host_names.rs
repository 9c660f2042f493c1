//! The host name of a `redis://` URL moves while the old master stays up.

use std::ops::Range;
use std::time::Duration;

use lockkeeper::HoldState;
use lockkeeper_redis_model::{DataKept, Deployment, Entrance, Fault, NodeId, Topology};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{Client, Setup, Site, Warnings, locking, ms, secs, timed, wait_until};

/// Enough for three lookups, the move and its pause.
const MOVES_WITHIN: Duration = secs(16);

const OLD: NodeId = 0;
const NEW: NodeId = 1;

/// Masters that know nothing of each other. The name points at [`OLD`].
fn unrelated_masters() -> Site {
    Site::of(Setup::HostName, Deployment::new(Topology::Quorum, 0), 1)
}

/// A keeper whose connections all lead to `server`.
async fn keeper_on(site: &Site, server: NodeId) -> Client {
    site.point_name(&[server]);
    let client = site.connect("").await.unwrap();
    assert!(locks_on(site, &client, server).await);
    client
}

async fn locks_on(site: &Site, client: &Client, server: NodeId) -> bool {
    let name = format!("probe:{}", fastrand::u64(..));
    let _guard = client.mutex(&name).max_wait(MOVES_WITHIN).lock().await.unwrap();
    site.has(server, &name)
}

async fn wait_for_move(site: &Site, client: &Client, server: NodeId) {
    let probing = async {
        while !locks_on(site, client, server).await {
            sleep(ms(100)).await;
        }
    };
    timeout(MOVES_WITHIN, probing).await.expect("the move");
}

async fn wait_for_lookups(site: &Site, count: usize) {
    for _ in 0..count {
        let before = site.lookups();
        wait_until("a lookup", || site.lookups() > before).await;
    }
}

/// Waits until the keeper has judged three more lookups.
async fn wait_for_verdict(site: &Site) {
    wait_for_lookups(site, 4).await;
}

/// The holder's lookups come a second after the waiter's, so the waiter moves first.
#[test(paused)]
async fn a_holder_that_moves_late_has_time_to_stop() {
    let site = unrelated_masters();
    let waiter = keeper_on(&site, OLD).await;
    sleep(secs(1)).await;
    let holder = keeper_on(&site, OLD).await;
    let guard = holder.mutex("seat").lock().await.unwrap();

    site.point_name(&[NEW]);
    let waiting = locking(&waiter.mutex("seat").max_wait(MOVES_WITHIN * 2));
    timeout(MOVES_WITHIN, guard.lost()).await.unwrap();
    let lost = Instant::now();

    let (_, granted) = waiting.await.unwrap().unwrap();
    assert!(granted >= lost + secs(1), "{lost:?} {granted:?}");
}

#[test(paused)]
async fn a_new_master_that_refuses_a_connection_is_not_left() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;
    let other = keeper_on(&site, NEW).await;
    wait_for_move(&site, &client, NEW).await;
    let _held = other.mutex("held").lock().await.unwrap();
    site.point_name(&[OLD]);

    // A wait opens the connection for signals.
    site.begin(Fault::OutOfConnections(NEW));
    let waiter = locking(&client.mutex("held").max_wait(MOVES_WITHIN));
    sleep(secs(3)).await;

    assert_eq!(site.channels(OLD), [""; 0]);
    assert!(!waiter.is_finished());
}

/// The name may have been rolled back, so that new processes lock on the old master.
#[test(paused)]
async fn a_name_that_leads_back_to_an_unrelated_master_is_a_standoff() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;
    site.point_name(&[NEW]);
    wait_for_move(&site, &client, NEW).await;
    let guard = client.mutex("held").lock().await.unwrap();

    site.point_name(&[OLD]);
    timeout(secs(8), guard.lost()).await.unwrap();
    let error = client.mutex("name").max_wait(secs(60)).lock().await.unwrap_err();
    assert!(error.to_string().contains("demote one"), "{error}");

    site.crash(NEW);
    let guard = client.mutex("name").max_wait(secs(30)).lock().await;
    assert!(guard.is_ok() && site.has(OLD, "name"), "{guard:?}");
}

#[test(paused)]
async fn a_master_that_freezes_briefly_is_not_left_for_one_that_is_listed_beside_it() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;
    site.point_name(&[OLD, NEW]);

    let frozen = site.begin(Fault::Frozen(OLD));
    drop(client.mutex("name").max_wait(secs(10)).lock().await.unwrap_err());
    site.end(frozen);

    assert!(locks_on(&site, &client, OLD).await);
}

#[test(paused)]
async fn a_silent_address_delays_no_lookup_and_gets_few_connections() {
    for parameters in ["", "connect-timeout=10s"] {
        let site = unrelated_masters();
        site.point_name(&[OLD]);
        let client = site.connect(parameters).await.unwrap();
        site.begin(Fault::Frozen(NEW));
        site.point_name(&[OLD, NEW]);

        sleep(secs(60)).await;

        assert!(site.lookups() >= 30, "{parameters}: {}", site.lookups());
        let attempts = site.attempts(&client, Entrance::Node(NEW));
        assert!((1..=12).contains(&attempts), "{parameters}: {attempts}");
    }
}

#[test(paused)]
async fn only_three_lookups_in_a_row_move_a_keeper_to_an_unrelated_master() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;

    for (server, lookups) in [(NEW, 2), (OLD, 1), (NEW, 2), (OLD, 1)] {
        site.point_name(&[server]);
        wait_for_lookups(&site, lookups).await;
    }

    assert_eq!(client.interruptions(), 0);
}

#[test(paused)]
async fn a_new_connection_passes_over_an_unrelated_master() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;

    site.point_name(&[NEW]);
    site.kill_clients(OLD);

    assert!(locks_on(&site, &client, OLD).await);
}

/// As a pod does that is started again with another address.
#[test(paused)]
async fn a_fresh_server_in_place_of_a_dead_one_costs_only_the_pause_of_a_restart() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;

    site.crash(OLD);
    site.restart(NEW, DataKept::Nothing);
    site.point_name(&[NEW]);

    let (is_there, took) = timed(locks_on(&site, &client, NEW)).await;
    assert!(is_there && (secs(2)..secs(3)).contains(&took), "{took:?}");
}

#[test(paused)]
async fn a_name_that_lists_a_replica_first_reaches_its_master() {
    let site = Site::new(Setup::HostName, 1);
    site.point_name(&[NEW, OLD]);
    let client = site.connect("").await.unwrap();

    let (is_there, took) = timed(locks_on(&site, &client, OLD)).await;

    assert!(is_there && took < ms(100), "{took:?}");
}

/// A keeper that has followed the name to the promoted replica, while the old master stays up.
async fn moved_keeper(site: &Site) -> Client {
    let client = keeper_on(site, OLD).await;
    site.promote(NEW);
    site.point_name(&[NEW]);
    wait_for_move(site, &client, NEW).await;
    client
}

#[test(paused)]
async fn a_name_that_lists_both_masters_leads_to_the_promoted_one_with_one_warning() {
    let site = Site::new(Setup::HostName, 1);
    let warnings = Warnings::collect();
    site.promote(NEW);
    site.point_name(&[OLD, NEW]);

    let client = site.connect("").await.unwrap();
    sleep(ms(100)).await;

    assert!(locks_on(&site, &client, NEW).await);
    sleep(secs(60)).await;
    assert!(locks_on(&site, &client, NEW).await);
    assert_eq!(warnings.count("two masters"), 1);
}

#[test(paused)]
async fn a_brief_stale_answer_stops_the_acquires_but_loses_no_hold() {
    let site = Site::new(Setup::HostName, 1);
    let client = moved_keeper(&site).await;
    let guard = client.mutex("held").lock().await.unwrap();

    site.point_name(&[OLD]);
    wait_for_lookups(&site, 1).await;
    sleep(ms(100)).await;
    let error = client.mutex("other").max_wait(secs(1)).lock().await.unwrap_err();
    assert!(error.to_string().contains("demote one"), "{error}");
    site.point_name(&[NEW]);

    let (is_there, took) = timed(locks_on(&site, &client, NEW)).await;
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
        let site = Site::new(Setup::HostName, 1);
        let client = moved_keeper(&site).await;
        site.point_name(&[OLD]);
        sleep(secs(10)).await;

        match end {
            StandoffEnd::NameLeadsForward => site.point_name(&[NEW]),
            StandoffEnd::OldIsDemoted => site.demote(OLD, NEW),
            StandoffEnd::NewIsDemoted => site.demote(NEW, OLD),
            StandoffEnd::OldIsGone => drop(site.crash(OLD)),
            StandoffEnd::NewIsGone => drop(site.crash(NEW)),
            StandoffEnd::OldRestarts => site.restart(OLD, DataKept::All),
            StandoffEnd::FiveMinutes => {}
        }

        let (guard, took) = timed(client.mutex("name").max_wait(secs(600)).lock()).await;
        assert!(guard.is_ok() && site.has(master, "name"), "{end:?} {guard:?}");
        assert!(seconds.contains(&took.as_secs()), "{end:?} {took:?}");
    }
}

/// The restart gives the old master another replication id, so only the keeper's memory links the two.
#[test(paused)]
async fn a_promoted_master_that_was_given_up_is_followed_again() {
    let site = Site::new(Setup::HostName, 1);
    let client = moved_keeper(&site).await;
    site.restart(OLD, DataKept::All);
    site.point_name(&[OLD]);
    let frozen = site.begin(Fault::Frozen(NEW));
    drop(client.mutex("name").max_wait(secs(60)).lock().await.unwrap());

    site.end(frozen);
    site.point_name(&[NEW]);

    wait_for_move(&site, &client, NEW).await;
}

#[test(paused)]
async fn a_closed_keeper_follows_the_name_while_a_view_keeps_its_lock() {
    let site = Site::new(Setup::HostName, 1);
    let client = keeper_on(&site, OLD).await;
    let _view = client.mutex("kept").lock().await.unwrap().view();
    client.close().await;

    site.promote(NEW);
    site.point_name(&[NEW]);
    sleep(secs(100)).await;

    assert!(site.has(NEW, "kept"));
}

#[test(paused)]
async fn a_closed_keeper_looks_nothing_up() {
    let site = Site::new(Setup::HostName, 0);
    let client = keeper_on(&site, OLD).await;

    client.close().await;
    let lookups = site.lookups();
    sleep(secs(10)).await;

    assert_eq!(site.lookups(), lookups);
}

#[test(paused)]
async fn a_name_that_leads_to_a_replica_is_followed_only_after_its_promotion() {
    let site = Site::new(Setup::HostName, 1);
    let client = keeper_on(&site, OLD).await;

    site.point_name(&[NEW]);
    wait_for_verdict(&site).await;
    assert!(locks_on(&site, &client, OLD).await);

    site.promote(NEW);
    wait_for_move(&site, &client, NEW).await;
}

#[test(paused)]
async fn another_address_of_the_same_server_costs_one_connection() {
    let site = Site::new(Setup::HostName, 0);
    let client = keeper_on(&site, OLD).await;

    site.point_name_at_proxy();
    wait_for_lookups(&site, 7).await;

    assert!(locks_on(&site, &client, OLD).await);
    assert_eq!(site.attempts(&client, Entrance::Proxy), 1);
}

#[test(paused)]
async fn a_lookup_that_fails_changes_nothing() {
    let site = Site::new(Setup::HostName, 0);
    let client = keeper_on(&site, OLD).await;
    let guard = client.mutex("held").lock().await.unwrap();

    site.point_name(&[]);
    wait_for_verdict(&site).await;

    assert!(locks_on(&site, &client, OLD).await);
    assert_eq!(guard.state(), HoldState::Held);
}

/// Otherwise the next run of a nightly job would lock on the old master.
#[test(paused)]
async fn an_idle_keeper_follows_the_name() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;

    site.point_name(&[NEW]);
    sleep(MOVES_WITHIN).await;

    assert!(locks_on(&site, &client, NEW).await);
}
