//! Leader election: at most one leader, rising terms, and observers.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lockkeeper::{Error, HoldState, InvalidInput, Leader, Lease, LossReason, ObjectKind, Observation, Unlocked};
use tokio::time::Instant;

use super::capability::Capability;
use super::timing::{assert_just_expired, assert_times_out, cancel, let_others_run, spawn_waiter};
use super::{GONE, StoreSet, StoreUnderTest, assert_invalid_input};
use crate::fixture::{SOON, hourly, ms, runs, soon, spawn};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::Election]).and_kubernetes();

/// Skips the vacancies between two terms.
async fn next_leader(observation: &mut Observation) -> Leader {
    loop {
        if let Some(leader) = observation.changed().await.unwrap() {
            return leader;
        }
    }
}

/// `wanted` and `found` are kinds as the error prints them.
#[track_caller]
fn assert_wrong_kind(outcome: Result<(), Error>, wanted: &str, found: &str) {
    let Err(Error::WrongKind {
        wanted: reported_wanted,
        found: reported_found,
        ..
    }) = outcome
    else {
        panic!("{outcome:?}");
    };
    assert_eq!(reported_wanted.to_string(), wanted);
    assert_eq!(reported_found.to_string(), found);
}

#[test(on = STORES.core())]
async fn one_candidate_leads_and_the_next_follows(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;

    let leadership = first.election("jobs").candidate("one").campaign().await.unwrap();
    assert_eq!(leadership.state(), HoldState::Held);
    for keeper in [&first, &second] {
        let busy = keeper.election("jobs").try_campaign().await;
        assert_matches!(busy, Err(Error::Busy { .. }));
    }

    let next = second.election("jobs").candidate("two");
    let campaigning = spawn_waiter(&second, async move { next.campaign().await }).await;
    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);
    let next = soon("the next leader", campaigning).await.unwrap().unwrap();

    let leader = first.election("jobs").leader().await.unwrap().unwrap();
    assert_eq!(leader.candidate.as_str(), "two");
    assert_eq!(leader.term, Some(next.token()));
}

#[test(on = STORES.in_virtual_time())]
async fn a_campaign_ends_on_time(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let _leadership = first.election("jobs").campaign().await.unwrap();
    for keeper in [first, second] {
        assert_times_out(ms(50), keeper.election("jobs").max_wait(ms(50)).campaign()).await;
    }
}

#[test(on = STORES)]
async fn candidates_take_turns_and_terms_rise(store: StoreUnderTest) {
    const CANDIDATES: usize = 4;
    const TERMS: usize = 5;
    let leading = Arc::new(AtomicUsize::new(0));
    let terms = Arc::new(std::sync::Mutex::new(Vec::new()));

    let mut campaigns = Vec::new();
    for keeper in [store.keeper().await, store.keeper().await] {
        for _ in 0..CANDIDATES / 2 {
            let election = keeper.election("turns");
            let leading = Arc::clone(&leading);
            let terms = Arc::clone(&terms);

            campaigns.push(spawn(async move {
                for _ in 0..TERMS {
                    let leadership = election.campaign().await.unwrap();
                    assert_eq!(leading.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    terms.lock().unwrap().push(leadership.token());
                    tokio::task::yield_now().await;
                    leading.fetch_sub(1, Ordering::SeqCst);
                    leadership.unlock().await.unwrap();
                }
            }));
        }
    }

    for campaign in campaigns {
        soon("every term", campaign).await.unwrap();
    }

    let terms = terms.lock().unwrap();
    assert_eq!(terms.len(), CANDIDATES * TERMS);
    assert!(terms.is_sorted_by(|one, next| one < next), "tokens {terms:?}");
}

#[test(on = STORES)]
async fn any_client_can_read_the_leader(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    assert_eq!(second.election("known").leader().await.unwrap(), None);

    let lease = Lease::fixed(Duration::from_mins(1));
    let election = first.election("known").candidate("node-7").lease(lease);
    let leadership = election.try_campaign().await.unwrap();

    let leader = second.election("known").leader().await.unwrap().unwrap();
    assert_eq!(leader.candidate.as_str(), "node-7");
    assert_eq!(leader.term, Some(leadership.token()));
    store.assert_ttl(leader.time_left, lease.duration() / 2..=lease.duration());

    let found = second.inspect("known").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Election));
    assert_eq!(found.candidate.as_deref(), Some("node-7"));
    assert_eq!(found.layout, None);
    assert_eq!(found.token, Some(leadership.token()));
    assert_eq!(found.holders.len(), 1);
    assert_eq!(found.holders[0].owner, leadership.owner());

    leadership.unlock().await.unwrap();
    assert_eq!(second.election("known").leader().await.unwrap(), None);
}

#[test(on = STORES.core())]
async fn an_observation_reports_each_change(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let mut observation = second.election("observed").observe();
    assert_eq!(soon("the present", observation.changed()).await.unwrap(), None);

    let election = first.election("observed").candidate("one");
    for _ in 0..3 {
        let leadership = election.campaign().await.unwrap();
        let leader = soon("a leader", observation.changed()).await.unwrap().unwrap();
        assert_eq!(leader.candidate.as_str(), "one");
        assert_eq!(leader.term, Some(leadership.token()));

        // Nothing has changed yet. Cancelling this wait must not lose a later change.
        tokio::select! {
            biased;
            early = observation.changed() => panic!("{early:?}"),
            () = let_others_run(&second) => {}
        }

        leadership.unlock().await.unwrap();
        assert_eq!(soon("a vacancy", observation.changed()).await.unwrap(), None);
    }

    // Re-electing the same candidate is a change too, because the term is new.
    let before = election.campaign().await.unwrap();
    assert!(soon("a leader", observation.changed()).await.unwrap().is_some());

    before.unlock().await.unwrap();
    let after = election.campaign().await.unwrap();
    let leader = soon("the new term", next_leader(&mut observation)).await;
    assert_eq!(leader.term, Some(after.token()));

    // A new observer first gets the current leader.
    let leader = second.election("observed").observe().changed().await.unwrap().unwrap();
    assert_eq!(leader.term, Some(after.token()));
}

#[test(on = STORES.in_virtual_time())]
async fn an_observation_sees_a_leader_that_died(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lease = ms(3_000);
    let before = Instant::now();
    let election = first.election("died").lease(Lease::fixed(lease));
    let leadership = election.campaign().await.unwrap();

    let mut observation = second.election("died").observe();
    assert!(observation.changed().await.unwrap().is_some());
    let successor = spawn({
        let election = second.election("died");
        async move { election.campaign().await.unwrap() }
    });

    // No message is published. The lease just expires.
    let reason = soon("the loss", leadership.lost()).await;
    assert_eq!(reason, LossReason::DeadlinePassed);

    // The guard is never dropped, as in a process that has died.
    let _dead = std::mem::ManuallyDrop::new(leadership);

    let next = soon("a successor", successor).await.unwrap();
    assert_just_expired(before, lease);

    let leader = soon("the change", next_leader(&mut observation)).await;
    assert_eq!(leader.term, Some(next.token()));
}

#[test(on = STORES)]
async fn a_cancelled_campaign_leaves_nothing(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let leadership = first.election("cancelled").campaign().await.unwrap();
    for keeper in [&first, &second] {
        let election = keeper.election("cancelled");
        cancel(spawn_waiter(keeper, async move { election.campaign().await }).await).await;
    }

    leadership.unlock().await.unwrap();
    // A cancelled campaign that had won would block this one for its 30 s lease.
    let next = second.election("cancelled").max_wait(SOON).campaign().await.unwrap();
    next.unlock().await.unwrap();
    assert_eq!(first.election("cancelled").leader().await.unwrap(), None);
}

#[test(on = STORES.in_virtual_time())]
async fn a_leader_learns_that_it_was_deposed(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let lease = Lease::renewed(ms(3_000));
    let leadership = first.election("deposed").lease(lease).campaign().await.unwrap();

    assert!(second.force_unlock("deposed").await.unwrap());
    assert!(!second.force_unlock("deposed").await.unwrap());
    let next = second.election("deposed").campaign().await.unwrap();
    assert!(next.token() > leadership.token());

    assert_eq!(soon("the loss", leadership.lost()).await, LossReason::GoneOnServer);
    assert_matches!(leadership.unlock().await, Err(Error::Lost { .. }));
    assert_eq!(next.state(), HoldState::Held);
}

#[test(on = STORES)]
async fn a_deposed_leader_leaves_its_successor_alone(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let leadership = first.election("deposed").campaign().await.unwrap();

    assert!(second.force_unlock("deposed").await.unwrap());
    assert!(!second.force_unlock("deposed").await.unwrap());
    let next = second.election("deposed").campaign().await.unwrap();
    assert!(next.token() > leadership.token());

    assert_lost!(leadership.unlock().await, GONE);
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]))]
async fn an_election_and_a_lock_reject_each_other(store: StoreUnderTest) {
    let keeper = store.keeper().await;

    // A mutex of any kind rejects the name of an election.
    let leadership = keeper.election("both").campaign().await.unwrap();
    let of_redis = store.only_redis([
        (keeper.mutex("both").layout(lockkeeper::Layout::Plain), "mutex"),
        (keeper.redisson_fenced_mutex("both"), "Redisson fenced mutex"),
    ]);
    for (mutex, word) in of_redis.chain([
        (keeper.mutex("both"), "mutex"),
        (keeper.spin_mutex("both"), "mutex"),
        (keeper.fair_mutex("both"), "fair mutex"),
    ]) {
        assert_wrong_kind(mutex.try_lock().await.map(drop), word, "election");
        assert_wrong_kind(soon("no wait", mutex.lock()).await.map(drop), word, "election");
    }

    assert_wrong_kind(runs(&hourly(&keeper, "both")).await.map(drop), "mutex", "election");
    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);

    // An election rejects the name of a mutex. On Redis, the script of a campaign sees only a hash.
    let guard = keeper.mutex("both").lock().await.unwrap();
    let election = keeper.election("both");
    let found = if store.has_sessions() { "mutex" } else { "hash" };
    assert_wrong_kind(election.try_campaign().await.map(drop), "election", found);
    assert_wrong_kind(soon("no wait", election.campaign()).await.map(drop), "election", found);
    assert_wrong_kind(election.leader().await.map(drop), "election", "mutex");
    assert_wrong_kind(election.observe().changed().await.map(drop), "election", "mutex");
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn candidate_values_are_arbitrary_within_limits(store: StoreUnderTest) {
    let keeper = store.keeper().await;

    // The limit is 1,024 bytes.
    let longest = "x".repeat(1024);
    for text in ["", "mode", "term", "zwölf\r\n\u{1b}[2J", "\0", &longest] {
        let election = keeper.election("texts").candidate(text);
        let leadership = election.campaign().await.unwrap();
        assert_eq!(election.leader().await.unwrap().unwrap().candidate, text);
        leadership.unlock().await.unwrap();
    }

    let election = keeper.election("texts").candidate("x".repeat(1025));
    assert_invalid_input(election.campaign().await, InvalidInput::Candidate);
    assert_eq!(election.leader().await.unwrap(), None);

    let rejected = keeper.election("").observe().changed().await;
    assert_invalid_input(rejected, InvalidInput::Name);
}

#[test(on = STORES)]
async fn a_closing_keeper_ends_its_terms_and_observations(store: StoreUnderTest) {
    let first = store.keeper().await;
    let second = store.keeper().await;
    let leadership = first.election("closed").campaign().await.unwrap();

    let mut observation = first.election("closed").observe();
    assert!(observation.changed().await.unwrap().is_some());

    let observing = spawn(async move {
        loop {
            if let Err(error) = observation.changed().await {
                return error;
            }
        }
    });

    let leader = drop_when_lost!(leadership);
    assert_eq!(first.close().await.freed, ["closed"]);
    assert_eq!(leader.await.unwrap(), LossReason::KeeperClosed);
    let error = soon("the end of the observation", observing).await.unwrap();
    assert_matches!(error, Error::Closed);

    let next = second.election("closed").try_campaign().await.unwrap();
    next.unlock().await.unwrap();
}
