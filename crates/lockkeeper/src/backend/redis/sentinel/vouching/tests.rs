//! The verdict on the master with port 1, whose replica has port 2.

use super::*;
use crate::backend::redis::sentinel::instance::distinct_replicas;

const MASTER: u16 = 1;
const REPLICA: u16 = 2;

/// The entry of a healthy instance that has replied 300 ms ago, except for these fields.
fn entry(port: u16, flags: &str, changes: &[(&str, &str)]) -> Value {
    let port = port.to_string();
    let usual = [
        ("ip", "host"),
        ("port", &port),
        ("runid", &port),
        ("flags", flags),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "300"),
        ("master-link-down-time", "0"),
    ];

    let bulk = |text: &str| Value::BulkString(text.into());
    let fields = changes
        .iter()
        .chain(&usual)
        .map(|(name, value)| (bulk(name), bulk(value)));
    Value::Map(fields.collect())
}

fn instance(port: u16, flags: &str, changes: &[(&str, &str)]) -> Instance {
    Instance::parse(&entry(port, flags, changes)).unwrap()
}

const SILENT: [(&str, &str); 2] = [("last-ping-sent", "8000"), ("last-ok-ping-reply", "9000")];

/// A sentinel with two peers that shows this master.
fn showing(master: Instance) -> SentinelView {
    SentinelView {
        master,
        epoch: 5,
        replicas: vec![instance(REPLICA, "slave", &[])],
        replica_count: 1,
        peers: vec![instance(11, "sentinel", &[]), instance(12, "sentinel", &[])],
    }
}

fn healthy() -> SentinelView {
    showing(instance(MASTER, "master", &[]))
}

fn judge(views: &[SentinelView], listed: usize) -> Verdict {
    verdict(&("host".to_owned(), MASTER), views, listed)
}

/// How long ago the sentinels have heard from the master, if they vouch for it.
fn heard(views: &[SentinelView], listed: usize) -> Option<Duration> {
    match judge(views, listed) {
        Verdict::Vouched { heard, .. } => Some(heard),
        _ => None,
    }
}

fn vouch(views: &[SentinelView], listed: usize) -> bool {
    heard(views, listed).is_some()
}

/// For how many milliseconds three sentinels show each replica as missing.
fn missing_ms(views: &[SentinelView]) -> Vec<Option<u128>> {
    let Verdict::Vouched { replicas, .. } = judge(views, 3) else {
        panic!("{views:?}")
    };
    let ages = replicas.iter().map(|replica| replica.missing_for);
    ages.map(|age| age.as_ref().map(Duration::as_millis)).collect()
}

fn knowing(replicas: Vec<Instance>) -> SentinelView {
    SentinelView {
        replica_count: replicas.len(),
        replicas,
        ..healthy()
    }
}

#[test]
fn half_of_the_listed_sentinels_must_vouch() {
    for (vouching, listed, is_enough) in [(1, 3, false), (2, 3, true), (2, 4, true), (2, 5, false), (0, 1, false)] {
        assert_eq!(
            vouch(&vec![healthy(); vouching], listed),
            is_enough,
            "{vouching} of {listed}"
        );
    }
}

#[test]
fn the_last_sentinel_that_is_needed_decides_when_they_have_heard() {
    let ago = |age| showing(instance(MASTER, "master", &[("last-ok-ping-reply", age)]));
    assert_eq!(
        heard(&[ago("100"), ago("2500"), ago("700")], 3),
        Some(Duration::from_millis(700))
    );
    assert!(!vouch(&[ago("100"), ago("2500")], 3));
}

#[test]
fn a_sentinel_that_doubts_or_has_had_no_contact_neither_vouches_nor_vetoes() {
    let stale = SentinelView {
        epoch: 4,
        ..showing(instance(REPLICA, "master,s_down,o_down", &[]))
    };
    for other in [
        showing(instance(MASTER, "s_down,master", &SILENT)),
        showing(instance(MASTER, "master,disconnected", &[])),
        showing(instance(MASTER, "master", &[("runid", ""), ("last-ping-sent", "300")])),
        showing(instance(
            MASTER,
            "master",
            &[("runid", ""), ("last-ok-ping-reply", "0")],
        )),
        showing(instance(MASTER, "master", &[("last-ping-sent", "300")])),
        stale,
    ] {
        assert!(!vouch(&[healthy(), other.clone()], 3), "{other:?}");
        assert!(vouch(&[healthy(), healthy(), other.clone()], 3), "{other:?}");
    }
}

#[test]
fn one_sentinel_that_knows_of_a_failover_has_a_veto() {
    let switched = SentinelView {
        epoch: 6,
        ..showing(instance(REPLICA, "master", &[]))
    };
    for other in [
        showing(instance(MASTER, "s_down,o_down,master", &[])),
        showing(instance(MASTER, "master,failover_in_progress,force_failover", &[])),
        switched,
    ] {
        assert_eq!(
            judge(&[healthy(), healthy(), other], 3),
            Verdict::Against(Objection::OutOfTouch)
        );
    }
}

#[test]
fn the_leader_of_a_failover_vouches_for_the_replica_that_it_has_promoted() {
    let leader = SentinelView {
        replicas: vec![instance(MASTER, "slave,promoted", &[])],
        ..showing(instance(3, "s_down,o_down,master,failover_in_progress", &SILENT))
    };
    let follower = SentinelView {
        replicas: vec![instance(
            3,
            "slave,disconnected",
            &[("runid", ""), ("last-ping-sent", "300")],
        )],
        ..healthy()
    };

    assert_eq!(missing_ms(&[leader, follower]), [Some(300)]);
}

/// The leader of a failover asks the new master for its id only later.
#[test]
fn a_master_without_an_id_counts_once_it_has_answered_a_ping() {
    assert!(vouch(
        &[healthy(), showing(instance(MASTER, "master", &[("runid", "")]))],
        3
    ));
}

#[test]
fn more_dead_peers_than_live_ones_are_named_as_the_cause() {
    let with_dead = |dead: u16| {
        let mut view = healthy();
        view.peers
            .extend((0..dead).map(|peer| instance(20 + peer, "s_down,sentinel", &SILENT)));
        view
    };
    assert!(vouch(&vec![with_dead(3); 3], 3));
    assert_eq!(judge(&vec![with_dead(4); 3], 3), Verdict::Against(Objection::DeadPeers));
    assert_eq!(judge(&[with_dead(4)], 3), Verdict::Against(Objection::OutOfTouch));
}

#[test]
fn a_lone_sentinel_must_have_heard_from_enough_peers() {
    for listed in [1, 2] {
        let mut view = healthy();
        view.peers[0] = instance(11, "sentinel", &SILENT);
        assert!(vouch(&[view.clone()], listed));

        view.peers[1] = instance(12, "sentinel", &SILENT);
        assert!(!vouch(&[view.clone()], listed));

        view.peers.clear();
        assert!(vouch(&[view], listed));
    }
}

#[test]
fn two_listed_sentinels_of_five_must_have_heard_from_a_third() {
    let mut view = healthy();
    view.peers
        .extend([13, 14].map(|port| instance(port, "sentinel", &SILENT)));
    assert!(vouch(&[view.clone(), view.clone()], 2));

    view.peers[1] = instance(12, "sentinel", &SILENT);
    assert!(!vouch(&[view.clone(), view], 2));
}

#[test]
fn sentinels_that_cannot_reach_each_other_vouch_if_they_are_half_of_all() {
    let mut view = healthy();
    view.peers = [11, 12].map(|port| instance(port, "sentinel", &SILENT)).to_vec();
    assert!(vouch(&[view.clone(), view], 3));
}

#[test]
fn a_sentinel_that_has_not_replied_may_be_leading_a_forced_failover() {
    for (replies, listed, age) in [
        (3, 3, Duration::from_millis(300)),
        (2, 3, NEWS_DELAY),
        (1, 1, NEWS_DELAY),
    ] {
        assert_eq!(heard(&vec![healthy(); replies], listed), Some(age));
    }
}

#[test]
fn a_replica_is_missing_for_the_shortest_time_that_every_sentinel_shows() {
    let unconnected = [("last-ok-ping-reply", "6000")];
    for (replica, missing) in [
        (instance(REPLICA, "slave", &[]), None),
        (instance(REPLICA, "slave,disconnected", &[]), None),
        (instance(REPLICA, "slave,disconnected", &unconnected), Some(5_000)),
        (
            instance(REPLICA, "slave", &[("master-link-down-time", "3000")]),
            Some(3_000),
        ),
        (instance(REPLICA, "slave", &[("master-link-down-time", "-1000")]), None),
        (
            instance(REPLICA, "slave", &[("master-link-down-time", "60000")]),
            Some(8_000),
        ),
    ] {
        let silent = instance(REPLICA, "s_down,slave", &SILENT);
        let views = [vec![silent], Vec::new(), vec![replica.clone()]].map(knowing);
        assert_eq!(missing_ms(&views), [missing], "{replica:?}");
    }
}

#[test]
fn a_hidden_replica_is_never_shown_as_missing() {
    let hiding = SentinelView {
        replica_count: 2,
        ..knowing(vec![instance(REPLICA, "slave", &SILENT)])
    };
    assert_eq!(missing_ms(&[hiding.clone(), hiding]), [Some(8_000), None]);
}

#[test]
fn a_server_under_two_addresses_counts_once() {
    let master = entry(MASTER, "master", &[("num-slaves", "6")]);
    let with_id = |port, id| entry(port, "slave", &[("runid", id)]);
    let replicas = [
        with_id(2, "2"),
        with_id(3, "2"),
        with_id(4, "1"),
        with_id(5, ""),
        with_id(6, ""),
    ];
    // The sixth is hidden.
    assert_eq!(distinct_replicas(&master, &replicas), Some(4));

    let view = knowing(replicas.iter().filter_map(Instance::parse).collect());
    assert_eq!(missing_ms(&[view.clone(), view]).len(), 3);
}
