//! Tests how soon a standby takes over from the leader, and how many requests it sends while it waits.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{Error, Lease};
use tokio::time::{Instant, sleep};

use super::{Cluster, LEASE, NAME, reads, wait_for_takeover, writes};
use crate::fixture::{ms, secs, timed};

#[test(paused, model = [true, false])]
async fn a_standby_follows_a_resignation(may_watch: bool) {
    // The leader resigns at ten different points between its renewals and the standby's reads.
    for phase in 0..10 {
        let cluster = Cluster::with_watch(may_watch);
        let (_, leader) = cluster.leader().await;
        let (_, standby) = cluster.standby().await;
        sleep(ms(3_170) * phase).await;
        let term = leader.term();

        leader.resign().await.unwrap();
        let took = wait_for_takeover(&leader, &standby).await;
        // Without a watch, the standby reads about once a second.
        let longest = if may_watch { ms(10) } else { ms(1_200) };
        assert!(took <= longest, "{took:?}");
        assert!(standby.term() > term, "a token has fallen");
    }
}

#[test(paused, model = [true, false])]
async fn a_standby_takes_over_one_lease_after_the_last_renewal(may_watch: bool) {
    // The leader crashes at ten different points between its renewals and the standby's reads.
    for phase in 0..10 {
        let cluster = Cluster::with_watch(may_watch);
        let (link, leader) = cluster.leader().await;
        let (_, standby) = cluster.standby().await;
        sleep(secs(10) + ms(7_130) * phase).await;

        link.crash();
        wait_for_takeover(&leader, &standby).await;

        let waited = cluster.network.now() - link.calls(&writes()).last().unwrap().at;
        // Without a watch, the standby sees the last renewal up to about a second late.
        let slack = if may_watch { ms(20) } else { ms(1_200) };
        assert!((LEASE..=LEASE + slack).contains(&waited), "{waited:?}");
    }
}

#[test(paused, model = [true, false])]
async fn a_quiet_election_needs_few_requests(may_watch: bool) {
    const MINUTES: usize = 20;
    let cluster = Cluster::with_watch(may_watch);
    let (leader, _leading) = cluster.leader().await;
    let (standby, _waiting) = cluster.standby().await;

    cluster.network.clear_log();
    sleep(secs(60 * MINUTES as u64)).await;

    // The leader renews every ten seconds.
    assert_eq!(leader.count(&writes()), 6 * MINUTES);
    assert_eq!(leader.count(&reads()), 0);

    // A watch lasts five minutes. Without one, the standby reads at most once a second, and now and then tries to
    // watch.
    let most_reads = if may_watch { 3 * MINUTES } else { 60 * MINUTES };
    let most_watches = if may_watch { 4 } else { 4 * MINUTES };
    let standby_reads = standby.count(&reads());
    let standby_watches = standby.count(&Matcher::kind(CallKind::Watch));
    assert_eq!(standby.count(&writes()), 0);
    assert!(standby_reads <= most_reads, "{standby_reads}");
    assert!(standby_watches <= most_watches, "{standby_watches}");
}

#[test(paused)]
async fn a_standby_whose_watch_is_silent_takes_over_within_two_leases() {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;

    cluster.network.on(Matcher::signals()).black_hole();
    sleep(secs(100)).await;
    link.crash();
    assert!(wait_for_takeover(&leader, &standby).await <= 2 * LEASE);
}

#[test(paused)]
async fn an_abandoned_lease_is_busy_until_a_keeper_has_seen_it_expire() {
    let cluster = Cluster::new();
    let (link, _leader) = cluster.leader().await;
    link.crash();
    sleep(secs(3_600)).await;

    let (_, keeper) = cluster.process();
    assert!(keeper.election(NAME).leader().await.unwrap().is_some());

    // The new keeper watches for one lease, from its first read. That time adds up although each try has a new handle.
    for _ in 0..3 {
        let tried = keeper.election(NAME).try_campaign().await;
        assert_matches!(tried, Err(Error::Busy { .. }));
        sleep(secs(10)).await;
    }

    assert_eq!(keeper.election(NAME).leader().await.unwrap(), None);
    drop(keeper.election(NAME).try_campaign().await.unwrap());
}

#[test(paused, model = [true, false])]
async fn an_observer_reports_a_crash_and_writes_nothing(may_watch: bool) {
    let cluster = Cluster::with_watch(may_watch);
    let (observer, election) = cluster.election();
    let mut observation = election.observe();
    assert_eq!(observation.changed().await.unwrap(), None);

    let (link, leader) = cluster.leader().await;
    assert_eq!(observation.changed().await.unwrap().unwrap().term, leader.term());

    link.crash();
    let (change, took) = timed(observation.changed()).await;
    assert_matches!(change, Ok(None), "{took:?}");
    assert!((LEASE..LEASE + secs(1)).contains(&took), "{took:?}");
    assert_eq!(observer.count(&writes()), 0);
}

#[test(paused)]
async fn a_renewal_does_not_shorten_an_extended_term() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    let leadership = election.lease(Lease::renewed(ms(4_500))).campaign().await.unwrap();
    assert_eq!(cluster.spec()["leaseDurationSeconds"], 5, "rounded up to whole seconds");

    let extended = Instant::now();
    leadership.extend(secs(100)).await.unwrap();
    sleep(secs(20)).await;
    link.crash();

    let (_, election) = cluster.election();
    let _next = election.campaign().await.unwrap();
    let took = extended.elapsed();
    assert!((secs(100)..secs(110)).contains(&took), "{took:?}");
}
