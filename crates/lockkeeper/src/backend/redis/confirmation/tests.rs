//! The rule, event by event. The simulation tests it together with its rounds.

use std::time::Duration;

use super::rule::{Census, PollNeed, Rule, Wait, Writes};
use super::{Confirmation, Verdict};
use crate::base::clock::Moment;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

const FULL: Duration = Duration::from_secs(1);
const BRIEF: Duration = Duration::from_millis(200);

/// A time in milliseconds, well after the start of the clock.
fn at(milliseconds: u64) -> Moment {
    Moment::ZERO.plus(Duration::from_millis(100_000 + milliseconds))
}

fn census(listed: u32, known_to_voters: u32) -> Census {
    Census {
        listed,
        known_to_voters,
    }
}

fn vouching(heard_ms: u64, linked: u32) -> Verdict {
    Verdict {
        is_in_touch: true,
        heard: Some(Duration::from_millis(heard_ms)),
        linked,
    }
}

/// The default rule, which has begun a round at 0.
fn rule_with(listed: u32, known_to_voters: u32) -> Rule {
    let mut rule = Rule::new(Confirmation::Automatic, FULL);
    rule.note_census(census(listed, known_to_voters), at(0));
    rule.begin_round(at(0));
    rule
}

/// One of two listed replicas is excused at 2000.
fn with_silent_replica() -> Rule {
    let mut rule = rule_with(2, 2);
    rule.note_shortfall(1, at(1_000));
    rule.note_verdict(vouching(500, 2), at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 1);
    rule
}

#[test]
fn all_replicas_that_the_master_lists_or_the_voters_know_are_wanted() {
    for (listed, known_to_voters, wanted, need) in [
        (0, 0, 0, PollNeed::None),
        (2, 2, 2, PollNeed::None),
        (2, 1, 2, PollNeed::None),
        (1, 2, 2, PollNeed::Now),
    ] {
        let rule = rule_with(listed, known_to_voters);
        assert_eq!((rule.wanted(at(0)), rule.poll_need(at(0))), (wanted, need));
        assert_eq!(rule.has_replicas(), wanted > 0);
    }
}

#[test]
fn a_census_is_good_for_two_seconds_and_a_late_one_is_ignored() {
    let mut rule = rule_with(1, 1);
    assert!(!rule.needs_census(at(1_999)) && rule.needs_census(at(2_000)));

    rule.note_census(census(2, 2), at(2_000));
    rule.note_census(census(1, 1), at(1_000));
    assert_eq!(rule.wanted(at(2_000)), 2);
}

#[test]
fn voters_must_have_heard_from_the_master_since_the_shortfall() {
    let mut rule = rule_with(1, 1);
    rule.note_shortfall(0, at(1_000));
    rule.note_verdict(vouching(501, 1), at(1_500));
    assert_eq!(rule.wanted(at(1_500)), 1);

    // A later `WAIT` that falls short too does not move that time.
    rule.note_shortfall(0, at(1_900));
    rule.note_verdict(vouching(900, 1), at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 0);
}

#[test]
fn a_further_missing_replica_or_an_idle_time_restarts_the_shortfall() {
    let mut rule = rule_with(2, 2);
    rule.note_shortfall(1, at(1_000));
    rule.note_shortfall(0, at(2_000));
    rule.note_verdict(vouching(500, 2), at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 2);

    rule.begin_round(at(5_000));
    rule.note_shortfall(0, at(6_000));
    rule.note_verdict(vouching(1_100, 2), at(6_000));
    assert_eq!(rule.wanted(at(6_000)), 2);
}

#[test]
fn a_replica_that_is_neither_listed_nor_linked_is_excused_at_once() {
    for (verdict, wanted) in [(vouching(900, 1), 1), (vouching(900, 2), 2), (Verdict::AGAINST, 2)] {
        let mut rule = rule_with(1, 2);
        rule.note_verdict(verdict, at(0));
        assert_eq!(rule.wanted(at(0)), wanted, "{verdict:?}");
    }
}

#[test]
fn an_excuse_needs_a_recent_verdict_for_the_master() {
    let mut rule = with_silent_replica();
    let needs = [2_999, 3_000, 4_000].map(|time| rule.poll_need(at(time)));
    assert_eq!(needs, [PollNeed::None, PollNeed::Soon, PollNeed::Now]);
    assert_eq!([3_999, 4_000].map(|time| rule.wanted(at(time))), [1, 2]);

    rule.note_verdict(Verdict::AGAINST, at(3_000));
    rule.note_verdict(vouching(0, 2), at(2_500));
    assert_eq!(rule.wanted(at(3_000)), 2);
    let Cause::Unconfirmed { detail, .. } = rule.unconfirmed(at(3_000)) else {
        panic!("another cause")
    };
    assert!(detail.contains("vouch") && detail.contains("replicas=0"), "{detail}");

    rule.note_verdict(vouching(1_900, 2), at(3_500));
    assert_eq!(rule.wanted(at(3_500)), 1);
}

#[test]
fn an_excused_replica_gets_a_chance_every_two_seconds_and_is_then_required() {
    let mut rule = with_silent_replica();
    rule.note_verdict(vouching(0, 2), at(3_900));
    assert_eq!(rule.take_chance_to_return(at(3_900)), None);

    let chance = Wait {
        replicas: 2,
        timeout: BRIEF,
    };
    assert_eq!(rule.take_chance_to_return(at(4_000)), Some(chance));
    assert_eq!(rule.take_chance_to_return(at(4_001)), None);

    rule.note_confirmed(2, at(4_001));
    assert_eq!(rule.wanted(at(4_001)), 2);
}

#[test]
fn an_idle_keeper_requires_a_listed_replica_again() {
    for (next_round, wanted) in [(14_999, 1), (15_000, 2)] {
        let mut rule = with_silent_replica();
        rule.begin_round(at(next_round));
        rule.note_verdict(vouching(0, 2), at(next_round));
        assert_eq!(rule.wanted(at(next_round)), wanted);
    }
}

#[test]
fn a_new_replica_is_required_beside_an_excused_one() {
    let mut rule = with_silent_replica();
    rule.note_census(census(3, 2), at(2_000));
    assert_eq!(rule.wanted(at(2_000)), 2);
}

/// A replica that is further away than a brief `WAIT` could otherwise never confirm under load.
#[test]
fn only_overdue_writes_get_a_brief_wait() {
    let mut rule = rule_with(1, 1);
    assert_eq!(rule.wait_for(Writes::Overdue, at(0)).timeout, FULL);

    rule.note_shortfall(0, at(1_000));
    assert_eq!(rule.wait_for(Writes::Overdue, at(1_000)).timeout, BRIEF);
    assert_eq!(rule.wait_for(Writes::New, at(1_000)).timeout, FULL);
}

#[test]
fn a_fixed_number_is_never_changed() {
    for replicas in [0, 2] {
        let mut rule = Rule::new(Confirmation::of(Some(replicas)), FULL);
        rule.expect_replicas(3);
        rule.note_census(census(1, 1), at(0));
        rule.note_confirmed(3, at(0));

        assert!(!rule.note_error(&refused(Refusal::Permission), at(0)) && !rule.needs_census(at(9_000)));
        assert_eq!((rule.wanted(at(0)), rule.poll_need(at(0))), (replicas, PollNeed::None));
    }
}

fn refused(refusal: Refusal) -> StepError {
    StepError::refused(refusal, String::new())
}

#[test]
fn a_refusal_turns_the_default_off_for_a_while() {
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

    rule.note_confirmed(1, at(0));
    assert!(!rule.note_error(&refused(Refusal::Other), at(0)));
    assert!(!rule.note_error(&refused(Refusal::ReadOnly), at(0)));
    assert!(rule.note_error(&refused(Refusal::Permission), at(0)));
}
