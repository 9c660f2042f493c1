//! The verdict on the master with port 1, whose replica has port 2.

use super::*;

const MASTER: u16 = 1;
const REPLICA: u16 = 2;

/// A healthy instance that has replied 300 ms ago, except for these fields.
fn instance(port: u16, flags: &str, changes: &[(&str, &str)]) -> Instance {
    let port = port.to_string();
    let role = if flags.starts_with("master") { "master" } else { "slave" };
    let usual = [
        ("ip", "host"),
        ("port", &port),
        ("runid", "id"),
        ("flags", flags),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "300"),
        ("role-reported", role),
        ("master-link-status", "ok"),
    ];

    let bulk = |text: &str| Value::BulkString(text.into());
    let fields = changes
        .iter()
        .chain(&usual)
        .map(|(name, value)| (bulk(name), bulk(value)));
    Instance::parse(&Value::Map(fields.collect())).unwrap()
}

const SILENT: [(&str, &str); 2] = [("last-ping-sent", "8000"), ("last-ok-ping-reply", "9000")];

/// A sentinel with two peers that shows this master.
fn showing(master: Instance) -> SentinelView {
    SentinelView {
        master,
        epoch: 5,
        replicas: vec![instance(REPLICA, "slave", &[])],
        peers: vec![instance(11, "sentinel", &[]), instance(12, "sentinel", &[])],
    }
}

fn healthy() -> SentinelView {
    showing(instance(MASTER, "master", &[]))
}

fn judge(views: &[SentinelView], listed: usize) -> Verdict {
    verdict(&("host".to_owned(), MASTER), views, listed)
}

#[test]
fn half_of_the_listed_sentinels_must_vouch() {
    for (vouching, listed, is_enough) in [(1, 3, false), (2, 3, true), (2, 4, true), (2, 5, false), (0, 1, false)] {
        let verdict = judge(&vec![healthy(); vouching], listed);
        assert_eq!(verdict.is_in_touch, is_enough, "{vouching} of {listed}");
    }
}

#[test]
fn the_last_sentinel_that_is_needed_decides_when_they_have_heard() {
    let heard = |age| showing(instance(MASTER, "master", &[("last-ok-ping-reply", age)]));
    let verdict = judge(&[heard("100"), heard("2500"), heard("700")], 3);
    assert_eq!(verdict.heard, Some(Duration::from_millis(700)));
    assert!(!judge(&[heard("100"), heard("2500")], 3).is_in_touch);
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
        showing(instance(MASTER, "master", &[("runid", "")])),
        showing(instance(MASTER, "master", &[("last-ping-sent", "300")])),
        stale,
    ] {
        assert!(!judge(&[healthy(), other.clone()], 3).is_in_touch, "{other:?}");
        assert!(
            judge(&[healthy(), healthy(), other.clone()], 3).is_in_touch,
            "{other:?}"
        );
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
        assert_eq!(judge(&[healthy(), healthy(), other], 3), Verdict::AGAINST);
    }
}

#[test]
fn the_leader_of_a_failover_vouches_for_the_replica_that_it_has_promoted() {
    let leader = SentinelView {
        replicas: vec![instance(MASTER, "slave,promoted", &[("role-reported", "master")])],
        ..showing(instance(3, "s_down,o_down,master,failover_in_progress", &SILENT))
    };
    let follower = SentinelView {
        replicas: vec![instance(3, "slave,disconnected", &[("runid", "")])],
        ..healthy()
    };

    let verdict = judge(&[leader, follower], 3);
    assert!(verdict.is_in_touch && verdict.linked == 0, "{verdict:?}");
}

#[test]
fn a_lone_sentinel_must_have_heard_from_enough_peers() {
    for listed in [1, 2] {
        let mut view = healthy();
        view.peers[0] = instance(11, "sentinel", &SILENT);
        assert!(judge(&[view.clone()], listed).is_in_touch);

        view.peers[1] = instance(12, "sentinel", &SILENT);
        assert!(!judge(&[view.clone()], listed).is_in_touch);

        view.peers.clear();
        assert!(judge(&[view], listed).is_in_touch);
    }
}

#[test]
fn two_listed_sentinels_of_five_must_have_heard_from_a_third() {
    let mut view = healthy();
    view.peers
        .extend([13, 14].map(|port| instance(port, "sentinel", &SILENT)));
    assert!(judge(&[view.clone(), view.clone()], 2).is_in_touch);

    view.peers[1] = instance(12, "sentinel", &SILENT);
    assert!(!judge(&[view.clone(), view], 2).is_in_touch);
}

#[test]
fn sentinels_that_cannot_reach_each_other_vouch_if_they_are_half_of_all() {
    let mut view = healthy();
    view.peers = [11, 12].map(|port| instance(port, "sentinel", &SILENT)).to_vec();
    assert!(judge(&[view.clone(), view], 3).is_in_touch);
}

#[test]
fn a_sentinel_that_has_not_replied_may_be_leading_a_forced_failover() {
    for (replies, listed, heard) in [
        (3, 3, Duration::from_millis(300)),
        (2, 3, NEWS_DELAY),
        (1, 1, NEWS_DELAY),
    ] {
        let verdict = judge(&vec![healthy(); replies], listed);
        assert_eq!((verdict.is_in_touch, verdict.heard), (true, Some(heard)));
    }
}

#[test]
fn a_replica_is_linked_if_any_sentinel_could_promote_it_or_just_has() {
    let unlinked = ("master-link-status", "err");
    for (replica, linked) in [
        (instance(REPLICA, "slave,disconnected", &[]), 1),
        (instance(REPLICA, "slave", &[unlinked, ("role-reported", "master")]), 1),
        (instance(REPLICA, "slave", &[unlinked]), 0),
        (instance(REPLICA, "slave", &SILENT), 0),
    ] {
        let with = |replicas| SentinelView { replicas, ..healthy() };
        let views = [with(Vec::new()), with(vec![replica.clone()])];
        assert_eq!(judge(&views, 3).linked, linked, "{replica:?}");
    }
}
