//! The rule and its evidence, event by event. The simulation tests them together with the rounds.

use std::assert_matches;
use std::time::Duration;

use super::evidence::{Evidence, Shortfall};
use super::rule::{Next, Rule, Stage, Wait, WaitReply};
use super::{Census, Confirmation, KnownReplica, ListedReplica, Objection, ReplicaLink, Verdict};
use crate::base::clock::Moment;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

const FULL: Duration = Duration::from_secs(1);
const BRIEF: Duration = Duration::from_millis(200);

const HEALTHY: ReplicaLink = lagging(1);
const FROZEN: ReplicaLink = lagging(30);
const LOADING: ReplicaLink = ReplicaLink::Unacknowledged { lag: Duration::ZERO };

const fn lagging(seconds: u64) -> ReplicaLink {
    ReplicaLink::Acknowledged {
        lag: Duration::from_secs(seconds),
    }
}

/// A time in milliseconds, well after the start of the clock.
fn at(milliseconds: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(100_000 + milliseconds))
}

/// The master lists these replicas, with the ports 0, 1 and so on.
fn census(links: &[ReplicaLink], known_to_voters: u32) -> Census {
    let listed = |(link, port): (&ReplicaLink, u16)| ListedReplica {
        address: Some(("host".to_owned(), port)),
        link: *link,
    };
    Census {
        listed: links.iter().zip(0..).map(listed).collect(),
        known_to_voters: Ok(known_to_voters),
    }
}

fn known(port: u16, missing_ms: Option<u64>) -> KnownReplica {
    KnownReplica {
        addresses: vec![("host".to_owned(), port)],
        missing_for: missing_ms.map(Duration::from_millis),
    }
}

/// An instant inquiry at `asked`, in which the voters know `replicas` and have heard from the master `heard_ms` ago.
fn evidence(asked: u64, links: &[ReplicaLink], heard_ms: u64, replicas: &[KnownReplica]) -> Evidence {
    Evidence {
        census: census(links, replicas.len().try_into().unwrap()),
        verdict: Verdict::Vouched {
            heard: Duration::from_millis(heard_ms),
            replicas: replicas.to_vec(),
        },
        asked: at(asked),
        received: at(asked),
    }
}

/// Like [`evidence`], if the voters know just the listed replicas.
fn evidence_of_listed(asked: u64, links: &[ReplicaLink], heard_ms: u64) -> Evidence {
    let replicas: Vec<_> = (0..).take(links.len()).map(|port| known(port, None)).collect();
    evidence(asked, links, heard_ms, &replicas)
}

/// What the evidence requires if no replica has confirmed from 0 until it was asked for.
fn required(evidence: &Evidence) -> Option<u32> {
    evidence.required(&Shortfall {
        since: at(0),
        until: evidence.asked,
        confirmed: 0,
    })
}

/// The default rule, after a census at 0.
fn rule_with(listed: usize, known_to_voters: u32) -> Rule {
    let mut rule = Rule::new(Confirmation::Automatic, FULL);
    rule.note_census(&census(&vec![ReplicaLink::Online; listed], known_to_voters), at(0));
    rule
}

const fn wait(replicas: u32, timeout: Duration) -> Wait {
    Wait { replicas, timeout }
}

/// The reply to a `WAIT` that was sent at `sent`. It comes at once, unless it falls short.
fn reply(wait: Wait, sent: u64, confirmed: u32) -> WaitReply {
    let is_short = confirmed < wait.replicas;
    WaitReply {
        wait,
        confirmed,
        sent: at(sent),
        received: at(sent).plus(if is_short { wait.timeout } else { Duration::ZERO }),
    }
}

/// One of two listed replicas is excused at 200.
fn with_frozen_replica() -> Rule {
    let mut rule = rule_with(2, 2);
    rule.note_wait(reply(wait(2, BRIEF), 0, 1));
    rule.note_evidence(evidence_of_listed(200, &[HEALTHY, FROZEN], 500));
    assert_eq!(rule.next(Stage::InquiredOnce, 1, at(200)), Next::Confirmed);
    rule
}

#[test]
fn a_listed_replica_must_have_been_silent_for_longer_than_the_voters() {
    for (lag, heard_ms, expected) in [(3, 0, 1), (4, 0, 0), (4, 1_999, 0), (4, 2_000, 1), (10, 7_500, 0)] {
        let evidence = evidence_of_listed(200, &[lagging(lag)], heard_ms);
        assert_eq!(required(&evidence), Some(expected), "{lag} {heard_ms}");
    }
}

#[test]
fn a_replica_without_its_copy_needs_only_voters_that_are_in_touch() {
    for (link, asked, expected) in [
        (ReplicaLink::Synchronizing, 200, 0),
        (LOADING, 1_999, 1),
        (LOADING, 2_000, 0),
        (ReplicaLink::Online, 2_000, 1),
    ] {
        assert_eq!(required(&evidence_of_listed(asked, &[link], 7_000)), Some(expected));
    }
}

/// The master may have been cut off right after the replica reconnected.
#[test]
fn a_replica_without_an_acknowledgement_must_show_signs_of_loading() {
    for (lag, asked, expected) in [(1, 2_000, 0), (2, 2_000, 1), (3, 3_000, 1), (1, 1_200, 1)] {
        let lag = Duration::from_secs(lag);
        let evidence = evidence_of_listed(asked, &[ReplicaLink::Unacknowledged { lag }], 7_000);
        let shortfall = Shortfall {
            since: at(0),
            until: at(3_000),
            confirmed: 0,
        };
        assert_eq!(evidence.required(&shortfall), Some(expected), "{lag:?} {asked}");
    }
}

#[test]
fn an_unlisted_replica_must_have_been_missing_for_longer_than_the_voters() {
    for (missing_ms, heard_ms, expected) in [
        (None, 0, 1),
        (Some(2_000), 0, 1),
        (Some(2_001), 0, 0),
        (Some(2_500), 1_500, 1),
        (Some(2_501), 1_500, 0),
    ] {
        let evidence = evidence(200, &[], heard_ms, &[known(0, missing_ms)]);
        assert_eq!(required(&evidence), Some(expected), "{missing_ms:?} {heard_ms}");
    }
}

#[test]
fn a_slow_inquiry_counts_against_the_excuse() {
    let mut evidence = evidence(200, &[], 1_500, &[known(0, Some(2_501))]);
    evidence.received = at(202);
    assert_eq!(required(&evidence), Some(1));
}

#[test]
fn an_unconfirmed_write_excuses_once_the_voters_have_heard_from_the_master_since() {
    for (asked, heard_ms, expected) in [(1_999, 0, 1), (2_000, 1_000, 0), (2_000, 1_001, 1), (9_000, 7_500, 0)] {
        let evidence = evidence_of_listed(asked, &[ReplicaLink::Online], heard_ms);
        assert_eq!(required(&evidence), Some(expected), "{asked} {heard_ms}");
    }
}

#[test]
fn without_voters_a_second_is_enough() {
    for (link, asked, expected) in [
        (HEALTHY, 999, 1),
        (HEALTHY, 1_000, 0),
        (FROZEN, 200, 0),
        (LOADING, 200, 0),
    ] {
        let evidence = Evidence {
            verdict: Verdict::NoVoters,
            ..evidence(asked, &[link], 0, &[])
        };
        assert_eq!(required(&evidence), Some(expected), "{link:?} {asked}");
    }
}

/// In each case, a healthy replica has just been cut off, beside one that has long been missing.
#[test]
fn evidence_excuses_only_the_replica_that_it_names() {
    let dead = known(7, Some(60_000));
    let mut known_to_a_silent_voter = evidence(200, &[], 500, std::slice::from_ref(&dead));
    known_to_a_silent_voter.census.known_to_voters = Ok(2);

    for evidence in [
        evidence(200, &[FROZEN], 500, &[known(1, None)]),
        evidence(200, &[FROZEN], 500, &[KnownReplica::default()]),
        evidence(200, &[HEALTHY], 500, &[known(0, Some(60_000))]),
        evidence(200, &[HEALTHY], 500, std::slice::from_ref(&dead)),
        known_to_a_silent_voter,
    ] {
        assert_eq!(required(&evidence), Some(1), "{evidence:?}");
    }
}

#[test]
fn evidence_from_before_the_shortfall_excuses_nothing() {
    let shortfall = Shortfall {
        since: at(300),
        until: at(500),
        confirmed: 0,
    };
    assert_eq!(evidence_of_listed(200, &[FROZEN], 0).required(&shortfall), None);
}

#[test]
fn all_replicas_that_the_master_lists_or_the_voters_know_are_wanted() {
    for (listed, known_to_voters, wanted, is_pipelined) in
        [(0, 0, 0, false), (2, 2, 2, true), (2, 1, 2, true), (1, 2, 2, false)]
    {
        let rule = rule_with(listed, known_to_voters);
        assert_eq!(rule.wanted(at(0)), wanted);
        assert_eq!(rule.has_replicas(), wanted > 0);
        assert_eq!(rule.wait_to_pipeline(), is_pipelined.then_some(wait(wanted, BRIEF)));
    }
}

#[test]
fn a_census_is_good_for_two_seconds_and_a_late_one_is_ignored() {
    let mut rule = rule_with(1, 1);
    assert!(!rule.needs_census(at(1_999)));
    assert_eq!(rule.next(Stage::Begun, 0, at(2_000)), Next::Census(Stage::Counted));

    rule.note_census(&census(&[HEALTHY; 2], 2), at(2_000));
    rule.note_census(&census(&[HEALTHY], 1), at(1_000));
    assert_eq!(rule.wanted(at(2_000)), 2);
}

#[test]
fn no_replica_is_forgotten_while_the_voters_refuse_to_count() {
    let mut rule = rule_with(1, 1);
    let refused = Census {
        listed: Vec::new(),
        known_to_voters: Err("SENTINEL MASTER"),
    };
    rule.note_census(&refused, at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 1);
}

#[test]
fn a_tool_does_not_confirm_in_place_of_a_replica_that_was_cut_off() {
    let mut rule = rule_with(2, 1);
    rule.note_wait(reply(wait(2, BRIEF), 0, 1));
    rule.note_evidence(evidence(200, &[HEALTHY], 500, &[known(1, None)]));
    assert_eq!(
        rule.next(Stage::InquiredOnce, 1, at(200)),
        Next::Wait(wait(2, FULL), Stage::WaitedFully)
    );
}

#[test]
fn a_replica_is_forgotten_once_it_is_excused_or_the_voters_forget_it() {
    // A tool has left.
    let mut rule = rule_with(2, 1);
    rule.note_wait(reply(wait(2, BRIEF), 0, 1));
    rule.note_evidence(evidence_of_listed(200, &[HEALTHY], 500));
    assert_eq!(rule.next(Stage::InquiredOnce, 1, at(200)), Next::Confirmed);
    rule.note_census(&census(&[HEALTHY], 1), at(2_200));
    assert_eq!(rule.wait_to_pipeline(), Some(wait(1, BRIEF)));

    let mut rule = rule_with(1, 2);
    rule.note_census(&census(&[HEALTHY], 1), at(2_000));
    assert_eq!(rule.wait_to_pipeline(), Some(wait(1, BRIEF)));
}

#[test]
fn a_late_batch_stops_the_pipelining_but_is_no_evidence() {
    let mut rule = rule_with(1, 1);
    rule.note_late_batch();
    assert_eq!(rule.wait_to_pipeline(), None);
    assert!(rule.shortfall(at(0)).is_none());

    rule.note_wait(reply(wait(1, BRIEF), 0, 1));
    assert_eq!(rule.wait_to_pipeline(), Some(wait(1, BRIEF)));
}

#[test]
fn a_round_waits_briefly_inquires_and_then_waits_fully() {
    let mut rule = rule_with(1, 1);
    assert_eq!(
        rule.next(Stage::Begun, 0, at(0)),
        Next::Wait(wait(1, BRIEF), Stage::WaitedBriefly)
    );

    rule.note_wait(reply(wait(1, BRIEF), 0, 0));
    assert_eq!(rule.wait_to_pipeline(), None);
    assert_eq!(
        rule.next(Stage::WaitedBriefly, 0, at(200)),
        Next::Inquiry(Stage::InquiredOnce)
    );

    rule.note_evidence(evidence_of_listed(200, &[HEALTHY], 0));
    let full = Next::Wait(wait(1, FULL), Stage::WaitedFully);
    assert_eq!(rule.next(Stage::InquiredOnce, 0, at(200)), full);

    rule.note_wait(reply(wait(1, FULL), 200, 0));
    assert_eq!(
        rule.next(Stage::WaitedFully, 0, at(1_200)),
        Next::Inquiry(Stage::InquiredTwice)
    );
    assert_matches!(rule.next(Stage::InquiredTwice, 0, at(1_200)), Next::Unconfirmed(_));
    assert_eq!(rule.next(Stage::Begun, 0, at(1_200)), full);
}

#[test]
fn a_round_does_not_block_for_a_replica_that_the_master_lacks() {
    let next = rule_with(1, 2).next(Stage::Begun, 0, at(0));
    assert_eq!(next, Next::Wait(wait(1, BRIEF), Stage::WaitedBriefly));
}

#[test]
fn a_shortfall_restarts_with_a_further_missing_replica_or_after_a_gap() {
    for (sent, confirmed, since) in [(1_000, 1, 0), (1_000, 0, 1_000), (2_999, 1, 0), (3_000, 1, 3_000)] {
        let mut rule = rule_with(2, 2);
        rule.note_wait(reply(wait(2, FULL), 0, 1));
        rule.note_wait(reply(wait(2, FULL), sent, confirmed));
        assert_eq!(rule.shortfall(at(sent)).unwrap().since, at(since));
    }
}

#[test]
fn a_reply_that_is_noted_late_does_not_lengthen_a_shortfall() {
    let mut rule = rule_with(1, 1);
    rule.note_wait(reply(wait(1, BRIEF), 900, 1));
    rule.note_wait(reply(wait(1, BRIEF), 0, 0));
    assert_eq!(rule.shortfall(at(900)).unwrap().since, at(900));

    // This process was paused during the `WAIT`.
    let paused = WaitReply {
        received: at(9_000),
        ..reply(wait(1, BRIEF), 1_000, 0)
    };
    rule.note_wait(paused);
    assert!(rule.shortfall(at(9_000)).is_none());
}

#[test]
fn an_excuse_needs_a_recent_verdict_for_the_master() {
    let mut rule = with_frozen_replica();
    let next = [1_199, 1_200, 2_200].map(|time| rule.next(Stage::Counted, 1, at(time)));
    let inquiries = [Next::BackgroundInquiry, Next::Inquiry].map(|inquiry| inquiry(Stage::Refreshed));
    assert_eq!(next[0], Next::Confirmed);
    assert_eq!(next[1..], inquiries);
    assert_eq!([2_199, 2_200].map(|time| rule.wanted(at(time))), [1, 2]);

    rule.note_evidence(evidence_of_listed(3_500, &[HEALTHY, FROZEN], 1_900));
    assert_eq!(rule.wanted(at(3_500)), 1);
}

#[test]
fn an_objection_suspends_the_excuse_and_is_explained() {
    for (objection, words) in [
        (Objection::OutOfTouch, "vouch"),
        (Objection::DeadPeers, "SENTINEL RESET"),
        (Objection::Refused("CLUSTER NODES"), "CLUSTER NODES is refused"),
    ] {
        let mut rule = with_frozen_replica();
        let vouching = |asked| evidence_of_listed(asked, &[HEALTHY, FROZEN], 0);
        rule.note_evidence(Evidence {
            verdict: Verdict::Against(objection),
            ..vouching(1_000)
        });
        rule.note_evidence(vouching(900));

        let Cause::Unconfirmed { wanted, detail, .. } = rule.unconfirmed(at(1_000)) else {
            panic!("another cause")
        };
        assert_eq!(wanted, 2);
        assert!(detail.contains(words) && detail.contains("replicas=0"), "{detail}");
    }
}

#[test]
fn an_excused_replica_that_shows_life_gets_a_chance_every_two_seconds_and_is_then_required() {
    let mut rule = with_frozen_replica();
    rule.note_evidence(evidence_of_listed(3_000, &[HEALTHY, FROZEN], 0));
    assert_eq!(rule.next(Stage::Begun, 1, at(3_000)), Next::Confirmed);

    rule.note_evidence(evidence_of_listed(3_500, &[HEALTHY; 2], 0));
    assert_eq!(
        rule.next(Stage::Begun, 0, at(3_500)),
        Next::Wait(wait(2, BRIEF), Stage::OfferedReturn)
    );
    assert_eq!(rule.next(Stage::Refreshed, 1, at(5_499)), Next::Confirmed);
    assert_eq!(rule.wait_to_pipeline(), None);

    rule.note_wait(reply(wait(2, BRIEF), 3_500, 2));
    assert_eq!(rule.wait_to_pipeline(), Some(wait(2, BRIEF)));
}

#[test]
fn an_idle_keeper_forgets_its_excuse() {
    for (next_round, wanted) in [(15_199, 1), (15_200, 2)] {
        let mut rule = with_frozen_replica();
        rule.next(Stage::Begun, 0, at(next_round));
        rule.note_evidence(evidence_of_listed(next_round, &[HEALTHY, FROZEN], 0));
        assert_eq!(rule.wanted(at(next_round)), wanted);
    }
}

#[test]
fn a_new_replica_is_required_beside_an_excused_one() {
    let mut rule = with_frozen_replica();
    rule.note_census(&census(&[HEALTHY; 3], 2), at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 2);
}

#[test]
fn a_fixed_number_is_never_changed() {
    for replicas in [0, 2] {
        let mut rule = Rule::new(Confirmation::of(Some(replicas)), FULL);
        rule.expect_replicas(3);
        rule.note_census(&census(&[HEALTHY], 1), at(0));
        rule.note_wait(reply(wait(replicas, BRIEF), 0, 3));

        assert!(!rule.note_error(&refused(Refusal::Permission), at(0)) && !rule.needs_census(at(9_000)));
        assert_eq!(rule.wanted(at(0)), replicas);
    }

    let mut rule = Rule::new(Confirmation::of(Some(2)), FULL);
    rule.note_wait(reply(wait(2, BRIEF), 0, 1));
    assert_eq!(
        rule.next(Stage::Begun, 0, at(200)),
        Next::Wait(wait(2, FULL), Stage::WaitedFully)
    );
    assert_matches!(rule.next(Stage::WaitedFully, 1, at(1_200)), Next::Unconfirmed(_));
}

fn refused(refusal: Refusal) -> StepError {
    StepError::refused(refusal, String::new())
}

#[test]
fn a_refusal_of_the_master_turns_the_default_off_for_a_while() {
    let mut rule = rule_with(1, 1);
    assert!(rule.note_error(&refused(Refusal::Permission), at(0)));
    rule.begin_step(at(29_000));
    assert!(!rule.has_replicas() && !rule.needs_census(at(29_000)));

    rule.begin_step(at(30_000));
    assert!(rule.has_replicas() && rule.needs_census(at(30_000)));
}

#[test]
fn an_unknown_error_is_a_refusal_only_until_a_replica_has_confirmed() {
    let mut rule = rule_with(1, 1);
    assert!(rule.clone().note_error(&refused(Refusal::Other), at(0)));

    rule.note_wait(reply(wait(1, BRIEF), 0, 1));
    assert!(!rule.note_error(&refused(Refusal::Other), at(0)));
    assert!(!rule.note_error(&refused(Refusal::ReadOnly), at(0)));
    assert!(rule.note_error(&refused(Refusal::Permission), at(0)));
}

#[test(paused)]
async fn only_work_that_takes_its_whole_time_explains_a_silence_afterwards() {
    let rounds = super::Rounds::on(tokio::runtime::Handle::current());
    let is_explained = || rounds.silent_since() > tokio::time::Instant::now();

    rounds.expecting_silence(FULL, tokio::time::sleep(FULL)).await;
    assert!(is_explained());

    rounds.expecting_silence(FULL, async { assert!(is_explained()) }).await;
    assert!(!is_explained());
}
