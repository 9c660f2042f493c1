//! A Lease that other libraries and tools use too.

use std::assert_matches;

use lockkeeper::{Error, Keeper, TimeoutCause};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{Cluster, LEASE, NAME, wait_for_takeover};
use crate::fixture::{duration_of, ms, secs};

/// Writes a holder as another library does, which keeps our annotations. Each `renewal` gives another `renewTime`.
fn write_foreign_holder(cluster: &Cluster, duration: Value, renewal: u32) {
    cluster.model.edit(NAME, |lease| {
        lease["spec"]["holderIdentity"] = "pod-7_go".into();
        lease["spec"]["leaseDurationSeconds"] = duration;
        lease["spec"]["renewTime"] = format!("2001-01-01T00:00:00.{renewal:06}Z").into();
    });
}

#[test(paused)]
async fn a_foreign_leader_has_no_term_and_keeps_its_own_duration() {
    let cluster = Cluster::new();
    let (link, _deposed) = cluster.leader().await;
    link.crash();
    write_foreign_holder(&cluster, 100.into(), 0);

    let (_, election) = cluster.election();
    let leader = election.leader().await.unwrap().unwrap();
    assert_eq!(leader.candidate.as_str(), "pod-7_go");
    assert_eq!(leader.term, None);

    // The foreign leader renews every 99 seconds, just within its own duration. Then it stops.
    let mut standby = election.stand().unwrap();
    for renewal in 1..10 {
        assert!(timeout(secs(99), standby.changed()).await.is_err(), "two holders");
        write_foreign_holder(&cluster, 100.into(), renewal);
    }

    let took = duration_of(standby.changed()).await;
    assert!((secs(100)..ms(100_020)).contains(&took), "{took:?}");
}

#[test(paused, model = [Value::Null, json!(0), json!("15")])]
async fn a_holder_without_a_duration_stays_until_it_is_removed(duration: Value) {
    let cluster = Cluster::new();
    let (_, keeper) = cluster.process();
    let election = keeper.election(NAME);
    election.campaign().await.unwrap().unlock().await.unwrap();
    write_foreign_holder(&cluster, duration, 0);

    let waited = election.clone().max_wait(secs(3_000)).campaign().await;
    assert_matches!(
        waited,
        Err(Error::TimedOut {
            cause: TimeoutCause::Busy(_),
            ..
        })
    );

    assert!(keeper.force_unlock_holder(NAME, "pod-7_go").await.unwrap());
    drop(election.try_campaign().await.unwrap());
}

#[test(paused)]
async fn edited_metadata_is_kept_and_neither_ends_nor_prolongs_a_term() {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;
    let term = leader.term();

    let edit_each_second = async |seconds: u32| {
        for second in 1..=seconds {
            cluster.model.edit(NAME, |lease| {
                lease["metadata"]["labels"] = json!({ "edit": second.to_string() });
                // This also removes the leader's own annotations.
                lease["metadata"]["annotations"] = json!({ "team": "shop" });
                lease["spec"]["strategy"] = "OldestEmulationVersion".into();
            });
            sleep(secs(1)).await;
        }
    };

    edit_each_second(60).await;
    assert_eq!(leader.term(), term);

    link.crash();
    let (took, ()) = tokio::join!(wait_for_takeover(&leader, &standby), edit_each_second(20));
    assert!(took <= LEASE, "{took:?}");

    standby.resign().await.unwrap();
    let lease = cluster.model.lease(NAME);
    assert_eq!(lease["metadata"]["labels"], json!({ "edit": "20" }));
    assert_eq!(lease["metadata"]["annotations"], json!({ "team": "shop" }));
    assert_eq!(lease["spec"]["strategy"], "OldestEmulationVersion");
}

#[test(paused, model = [-86_400, 3_600])]
async fn wall_clocks_do_not_matter(error_seconds: i64) {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;
    let term = leader.term();

    cluster.model.set_wall_clock_error(&link, error_seconds);
    sleep(3 * LEASE).await;
    assert_eq!(leader.term(), term);
    assert_eq!(standby.term(), None);

    link.crash();
    assert!(wait_for_takeover(&leader, &standby).await <= LEASE);
}

/// client-go compares the times in whole seconds.
#[test(paused)]
async fn each_renewal_stores_a_later_second() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    let leadership = election.campaign().await.unwrap();

    // The stored time without its fraction of a second.
    let second = || cluster.spec()["renewTime"].as_str().unwrap()[..19].to_owned();

    for clock_error in [0, 0, -1, -3_600] {
        let before = second();
        cluster.model.set_wall_clock_error(&link, clock_error);
        leadership.extend(LEASE).await.unwrap();
        assert!(second() > before, "{} after {before}", second());
    }

    // Other libraries compare the time with their own clocks, so it must be true again. The model starts at 08:00:00,
    // and the leader renews every ten seconds.
    cluster.model.set_wall_clock_error(&link, 0);
    sleep(secs(25)).await;
    assert_eq!(second(), "2027-01-15T08:00:20");
}

#[test(paused, model = [true, false])]
async fn the_holder_names_the_host_unless_that_is_turned_off(is_recorded: bool) {
    let cluster = Cluster::new();
    let builder = Keeper::builder().record_process(is_recorded);
    let keeper = cluster.model.keeper(&cluster.network.link(), builder);
    let leadership = keeper.election(NAME).campaign().await.unwrap();

    let holder = keeper.inspect(NAME).await.unwrap().holders.remove(0);
    let host = holder.process.map(|process| process.host + "_");
    assert_eq!(host.is_some(), is_recorded);
    assert_eq!(&*holder.owner, leadership.owner());
    assert_eq!(
        cluster.spec()["holderIdentity"],
        host.unwrap_or_default() + &holder.owner
    );
}
