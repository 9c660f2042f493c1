//! The checker's fast search agrees with a plain check of all pairs on small random histories, and handles a large one.

use std::assert_matches;
use std::collections::BTreeSet;

use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::history::{Ending, Entry, Grant, History, Sharing};
use proptest::prelude::*;

/// The time of a call, and its grant. The times are small, so that starts and ends often coincide.
fn granted_call() -> impl Strategy<Value = (u64, Grant)> {
    let length = || prop::option::of(0..20_u64);
    let lengths = (length(), length(), length());
    let token = prop::option::weighted(0.9, 0..12_u64);

    (0..12_u64, 0..6_u64, token, lengths).prop_map(|(called, wait, token, (deadline, release, lost))| {
        let returned = called + wait;
        let after = |length: Option<u64>| length.map(|length| returned + length);
        let grant = Grant {
            owner: String::new(),
            token,
            returned,
            deadline: after(deadline),
            release_called: after(release),
            lost: after(lost),
            process_ended: None,
        };
        (called, grant)
    })
}

/// An attempt on the object "0" or "1". One in ten is still waiting.
fn entry() -> impl Strategy<Value = Entry> {
    let granted = prop::option::weighted(0.9, granted_call());
    (0..2_u8, any::<bool>(), granted).prop_map(|(object, exclusive, granted)| Entry {
        process: String::new(),
        number: 0,
        object: object.to_string(),
        sharing: if exclusive { Sharing::Exclusive } else { Sharing::Shared },
        called: granted.as_ref().map_or(0, |(called, _)| *called),
        ending: granted.map(|(_, grant)| Ending::Granted(grant)),
    })
}

fn histories() -> impl Strategy<Value = History> {
    prop::collection::vec(entry(), 0..9).prop_map(|mut entries| {
        for (number, entry) in (0..).zip(&mut entries) {
            entry.number = number;
        }
        History::from_entries(entries)
    })
}

/// All ordered pairs of holds of one object that were ever active.
fn pairs(history: &History) -> Vec<(&Entry, &Entry)> {
    let active = || history.entries().iter().filter(|entry| entry.active().is_some());
    active()
        .flat_map(|first| active().map(move |second| (first, second)))
        .filter(|(first, second)| first.number != second.number && first.object == second.object)
        .collect()
}

fn active_from(entry: &Entry) -> u64 {
    let (from, _) = entry.active().unwrap();
    from
}

fn active_until(entry: &Entry) -> u64 {
    let (_, until) = entry.active().unwrap();
    until
}

/// Sort key: start time, then index in the history.
fn position(history: &History, entry: &Entry) -> (u64, usize) {
    let place = history
        .entries()
        .iter()
        .position(|other| other.number == entry.number)
        .unwrap();
    (active_from(entry), place)
}

/// The numbers of the holds that overlap an earlier, conflicting hold.
fn overlapping(history: &History) -> BTreeSet<u64> {
    pairs(history)
        .into_iter()
        .filter(|(first, second)| position(history, first) < position(history, second))
        .filter(|(first, second)| first.sharing == Sharing::Exclusive || second.sharing == Sharing::Exclusive)
        .filter(|(first, second)| {
            active_from(first).max(active_from(second)) < active_until(first).min(active_until(second))
        })
        .map(|(_, second)| second.number)
        .collect()
}

/// The numbers of the holds whose token is not higher than that of a hold that had ended before.
fn falling(history: &History) -> BTreeSet<u64> {
    let token = |entry: &Entry| entry.grant().unwrap().token;
    pairs(history)
        .into_iter()
        .filter(|(first, second)| {
            let both_share = first.sharing == Sharing::Shared && second.sharing == Sharing::Shared;
            let begun = if both_share { second.called } else { active_from(second) };
            active_until(first) <= begun
        })
        .filter(|(first, second)| matches!((token(first), token(second)), (Some(a), Some(b)) if a >= b))
        .map(|(_, second)| second.number)
        .collect()
}

/// How many holds of the same object were active when `entry` became active, including itself.
fn holds_at_start_of(history: &History, entry: &Entry) -> usize {
    let earlier = pairs(history).into_iter().filter(|(first, second)| {
        second.number == entry.number
            && position(history, first) < position(history, second)
            && active_until(first) > active_from(second)
    });
    earlier.count() + 1
}

/// The numbers of the entries that the faults blame. Of a pair, that is the later one.
fn blamed(faults: &[Fault]) -> BTreeSet<u64> {
    faults
        .iter()
        .map(|fault| match fault {
            Fault::Overlap(pair) | Fault::TokenNotRisen(pair) => pair.1.number,
            Fault::TooMany { entry, .. } | Fault::StillWaiting(entry) => entry.number,
            Fault::TokenRepeated(_) => panic!("repeated tokens are counted"),
        })
        .collect()
}

/// Whether the reported pair alone shows the fault, according to the plain check `all`.
fn proves(history: &History, fault: &Fault, all: fn(&History) -> BTreeSet<u64>) -> bool {
    let (Fault::Overlap(pair) | Fault::TokenNotRisen(pair)) = fault else {
        return false;
    };

    let mut both = [pair.0.clone(), pair.1.clone()];
    both.sort_by_key(|entry| history.entries().iter().position(|other| other.number == entry.number));
    all(&History::from_entries(both)).contains(&pair.1.number)
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(lockkeeper_testkit::first_seed()),
        ..ProptestConfig::with_cases(2_000)
    })]

    #[test]
    fn overlaps_are_those_of_all_pairs(history in histories()) {
        let found = history.overlaps();
        prop_assert_eq!(blamed(&found), overlapping(&history));
        prop_assert!(found.iter().all(|fault| proves(&history, fault, overlapping)));
    }

    #[test]
    fn falling_tokens_are_those_of_all_pairs(history in histories()) {
        let found = history.falling_tokens();
        prop_assert_eq!(blamed(&found), falling(&history));
        prop_assert!(found.iter().all(|fault| proves(&history, fault, falling)));
    }

    #[test]
    fn repeated_tokens_are_as_many_as_there_are_too_many(history in histories()) {
        let tokens: Vec<(&str, u64)> = history
            .entries()
            .iter()
            .filter_map(|entry| Some((entry.object.as_str(), entry.grant()?.token?)))
            .collect();
        let distinct: BTreeSet<_> = tokens.iter().collect();
        prop_assert_eq!(history.repeated_tokens().len(), tokens.len() - distinct.len());
    }

    #[test]
    fn too_many_holds_are_those_counted_one_by_one(history in histories(), permits in 0..4_usize) {
        let expected: BTreeSet<u64> = history
            .entries()
            .iter()
            .filter(|entry| entry.object == "1" && entry.active().is_some())
            .filter(|entry| holds_at_start_of(&history, entry) > permits)
            .map(|entry| entry.number)
            .collect();
        prop_assert_eq!(blamed(&history.more_than(permits, "1")), expected);
    }

    #[test]
    fn endless_waits_are_those_without_an_ending(history in histories()) {
        let expected = history.entries().iter().filter(|entry| entry.ending.is_none()).count();
        prop_assert_eq!(history.endless_waits().len(), expected);
    }
}

/// A hold begins every 10 ticks, on ten objects in turn. So an object's next hold is 10 numbers and 100 ticks later.
#[test(long)]
fn a_million_holds_are_judged_in_seconds() {
    let count = 1_000_000;
    let holds = (0..count).map(|number| Entry {
        process: String::new(),
        number,
        object: (number % 10).to_string(),
        sharing: Sharing::Exclusive,
        called: number * 10,
        ending: Some(Ending::Granted(Grant {
            owner: String::new(),
            token: Some(number),
            returned: number * 10 + 1,
            // A hold ends after 90 ticks. Only hold 500,000 lasts 150, and so overlaps hold 500,010.
            deadline: Some(number * 10 + if number == 500_000 { 150 } else { 90 }),
            release_called: None,
            lost: None,
            process_ended: None,
        })),
    });
    let history = History::from_entries(holds);

    let start = std::time::Instant::now();
    let faults = history.faults();

    assert_in_time!(start.elapsed() < std::time::Duration::from_secs(30));
    assert_matches!(faults.as_slice(), [Fault::Overlap(pair)] if pair.1.number == 500_010, "{}",
        faults.len());
}
