//! Tests a `Candidacy`, which campaigns in the background and leads one term after another, until it resigns.
//!
//! The *margin* is the time that a leader's work has to stop after its term has ended.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Candidacy, Error, Keeper, LossReason, Token};
use tokio::time::{Instant, sleep, timeout};

use super::capability::Capability;
use super::timing::let_others_run;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{ms, soon, spawn};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::Election]).and_kubernetes();

/// The default lease, within which a leader learns of a loss.
const LEASE: Duration = Duration::from_secs(30);

async fn wait_for_term(candidacy: &mut Candidacy) -> Token {
    soon("a term", candidacy.changed()).await.unwrap().expect("a term")
}

async fn start_candidacy(keeper: &Keeper) -> Candidacy {
    let candidacy = keeper.election("jobs").stand().unwrap();
    let_others_run(keeper).await;
    candidacy
}

#[test(on = STORES.core())]
async fn a_standby_takes_over_when_the_leader_resigns(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let mut leader = first.election("jobs").candidate("one").stand().unwrap();
    let term = wait_for_term(&mut leader).await;
    let mut standby = start_candidacy(&second).await;

    let seen = second.election("jobs").leader().await.unwrap().unwrap();
    assert_eq!(seen.candidate.as_str(), "one");
    assert_eq!(seen.term, leader.term());
    assert!(leader.is_leader());
    assert!(!standby.is_leader(), "two holders");

    // A resignation through a clone ends the leader's term.
    let lost = leader.hold().unwrap().lost();
    let clone = leader.clone();
    let (reason, resigned) = tokio::join!(soon("the end of the term", lost), clone.resign());
    assert_eq!(reason, LossReason::Resigned);
    resigned.unwrap();

    assert!(!leader.is_leader(), "it still leads after resigning");
    assert!(wait_for_term(&mut standby).await > term, "a token has fallen");

    // The candidacy reports first the end of its term, and then its own end.
    assert_eq!(leader.changed().await.unwrap(), None);
    assert_lost!(leader.changed().await, LossReason::Resigned);
    soon("a second resignation", leader.resign()).await.unwrap();
}

#[test(on = STORES)]
async fn the_last_clone_resigns_when_it_is_dropped(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let mut leader = start_candidacy(&first).await;
    let term = wait_for_term(&mut leader).await;

    let clone = leader.clone();
    drop((leader, first));
    let mut standby = start_candidacy(&second).await;
    assert_eq!(clone.term(), Some(term));
    assert_eq!(standby.term(), None);

    drop(clone);
    assert!(wait_for_term(&mut standby).await > term, "a token has fallen");
}

#[test(on = STORES)]
async fn a_standby_that_has_withdrawn_is_not_elected(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let leadership = first.election("jobs").campaign().await.unwrap();

    // One standby withdraws by being dropped, and another by resigning.
    drop(start_candidacy(&second).await);
    let mut resigned = start_candidacy(&second).await;
    soon("the resignation", resigned.resign()).await.unwrap();

    // A third candidate is elected, so neither of them has taken the term.
    leadership.unlock().await.unwrap();
    wait_for_term(&mut start_candidacy(&first).await).await;
    assert_lost!(resigned.changed().await, LossReason::Resigned);
}

#[test(on = STORES.shared_layer())]
async fn closing_the_keeper_ends_its_candidacies(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mut leader = start_candidacy(&keeper).await;
    wait_for_term(&mut leader).await;
    let mut standby = start_candidacy(&keeper).await;

    assert_eq!(keeper.close().await.freed, ["jobs"]);
    assert_eq!(leader.changed().await.unwrap(), None);
    for candidacy in [&mut leader, &mut standby] {
        assert_matches!(soon("the end", candidacy.changed()).await, Err(Error::Closed));
    }
    assert_matches!(keeper.election("jobs").stand().err(), Some(Error::Closed));
}

#[test(on = STORES.in_virtual_time())]
async fn a_loop_that_ignores_the_end_does_not_spin(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let mut candidacy = start_candidacy(&keeper).await;
    keeper.close().await;

    // Each method reports the end once, and then never returns again. A clone reports it anew.
    assert_matches!(candidacy.next_error().await, Error::Closed);
    assert_matches!(candidacy.changed().await, Err(Error::Closed));

    assert!(timeout(LEASE, candidacy.next_error()).await.is_err());
    assert!(timeout(LEASE, candidacy.changed()).await.is_err());
    assert_matches!(candidacy.clone().changed().await, Err(Error::Closed));
}

#[test(on = STORES.core())]
async fn a_leader_whose_work_returns_resigns_and_campaigns_again(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    // The work reports its token and the term that another process sees, and returns at once.
    let (on_term, mut terms) = tokio::sync::mpsc::unbounded_channel();
    let observer = second.election("jobs");
    let leading = tokio::spawn(first.election("jobs").lead(async move |hold| {
        let seen = observer.leader().await?.and_then(|leader| leader.term);
        anyhow::Ok(on_term.send((hold.token(), seen))?)
    }));

    let (term, seen) = soon("the first term", terms.recv()).await.unwrap();
    assert_eq!(seen, Some(term));

    // A rival is elected, so the leader has resigned. Once the rival has left, the leader gets another term.
    let rival = soon("the resignation", second.election("jobs").campaign()).await;
    drop(rival.unwrap());
    let (next_term, _) = soon("the next term", terms.recv()).await.unwrap();
    assert!(next_term > term);

    first.close().await;
    soon("the end of the loop", leading).await.unwrap().unwrap();
}

#[test(on = STORES.in_virtual_time())]
async fn a_deposed_leader_campaigns_again(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let operator = store.keeper().await;
    let mut leader = start_candidacy(&keeper).await;
    let term = wait_for_term(&mut leader).await;
    let hold = leader.hold().unwrap();

    assert!(operator.force_unlock("jobs").await.unwrap());
    assert_matches!(timeout(LEASE, leader.changed()).await.unwrap(), Ok(None));
    assert!(wait_for_term(&mut leader).await > term, "a token has fallen");

    // A view of the old term still reports its loss, although the candidacy has dropped that term's guard.
    assert_eq!(soon("the old term", hold.lost()).await, LossReason::GoneOnServer);
    assert_eq!(leader.owner(term), None);
}

#[test(on = STORES.in_virtual_time())]
async fn the_next_term_begins_only_after_the_margin(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let mut leader = first
        .election("jobs")
        .max_hold(ms(5_000))
        .margin(ms(800))
        .stand()
        .unwrap();

    wait_for_term(&mut leader).await;
    let mut standby = start_candidacy(&second).await;

    assert_eq!(leader.changed().await.unwrap(), None);
    let lost = Instant::now();
    wait_for_term(&mut standby).await;
    assert!((ms(800)..ms(1_000)).contains(&lost.elapsed()), "{:?}", lost.elapsed());
}

/// How a leader's work stops, and when the leader resigns.
struct Shutdown {
    /// How long the work goes on after its term has ended.
    time_to_stop: Duration,
    /// Whether `max_hold` ends the term before the leader resigns.
    term_ends_first: bool,
}

#[test(on = STORES.in_virtual_time())]
async fn a_resignation_waits_for_the_work(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    // The margin is 800 ms.
    let within_the_margin = Shutdown {
        time_to_stop: ms(300),
        term_ends_first: false,
    };
    let beyond_the_margin = Shutdown {
        time_to_stop: ms(3_000),
        ..within_the_margin
    };
    let after_the_term = Shutdown {
        term_ends_first: true,
        ..within_the_margin
    };

    for shutdown in [within_the_margin, beyond_the_margin, after_the_term] {
        let time_to_stop = shutdown.time_to_stop;
        let election = first.election("jobs").max_hold(ms(5_000)).margin(ms(800));
        let mut leader = election.stand().unwrap();
        wait_for_term(&mut leader).await;

        // The work keeps its view of the hold for `time_to_stop` after the term has ended.
        let hold = leader.hold().unwrap();
        spawn(async move {
            hold.lost().await;
            sleep(time_to_stop).await;
            drop(hold);
        });
        if shutdown.term_ends_first {
            assert_eq!(leader.changed().await.unwrap(), None);
        }

        // The resignation takes until the work has stopped, even beyond the margin. Until then, others see the
        // leader.
        let began = Instant::now();
        let leader_just_before = async {
            sleep(time_to_stop - ms(50)).await;
            second.election("jobs").leader().await.unwrap()
        };
        let (resigned, early) = tokio::join!(leader.resign(), leader_just_before);

        assert!(early.is_some(), "two holders are possible");
        assert!(resigned.is_ok(), "{resigned:?}");
        assert!(began.elapsed() < time_to_stop + ms(50));
        assert_eq!(second.election("jobs").leader().await.unwrap(), None);
    }
}

#[test(on = STORES.shared_layer())]
async fn invalid_options_are_rejected_at_once(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    for election in [
        keeper.election(""),
        keeper.election("jobs").candidate("x".repeat(2_000)),
    ] {
        assert_matches!(election.stand(), Err(Error::Invalid { .. }));
    }
}
