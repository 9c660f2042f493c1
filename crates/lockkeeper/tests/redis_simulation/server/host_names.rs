//! The host name of a `redis://` URL moves while the old master stays up.

use std::time::Duration;

use lockkeeper::HoldState;
use lockkeeper_redis_model::{Deployment, Entrance, Fault, NodeId, Step, Topology};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{Client, Setup, Site, locking, ms, secs, wait_until};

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

#[test(paused)]
async fn a_stale_resolver_leads_back_only_once_the_new_master_is_gone() {
    let site = unrelated_masters();
    let client = keeper_on(&site, OLD).await;
    site.point_name(&[NEW]);
    wait_for_move(&site, &client, NEW).await;

    site.point_name(&[OLD]);
    wait_for_verdict(&site).await;
    assert!(locks_on(&site, &client, NEW).await);

    site.kill_clients(NEW);
    assert!(locks_on(&site, &client, NEW).await, "new connections stay too");

    site.crash(NEW);
    assert!(locks_on(&site, &client, OLD).await);
}

/// The keeper's renewals then go to another server than its acquires.
#[test(paused)]
async fn a_keeper_with_connections_to_both_masters_leaves_the_old_one() {
    let site = unrelated_masters();
    site.point_name(&[NEW]);

    // The name changes between the keeper's first connection and that of its callers.
    let changing = async {
        site.next(Step::Accept).await;
        site.point_name(&[OLD]);
    };
    let (client, ()) = tokio::join!(site.connect(""), changing);
    let client = client.unwrap();
    assert_eq!(site.open_connections(client.process)[..2], [1, 1]);
    assert!(locks_on(&site, &client, OLD).await);

    site.point_name(&[NEW]);

    wait_for_move(&site, &client, NEW).await;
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
