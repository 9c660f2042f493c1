//! Tests a `Candidacy`, which campaigns in the background, during outages and pauses on each store.

use std::assert_matches;

use lockkeeper::simulation::{Fault, Matcher};
use lockkeeper::{Candidacy, Error, Keeper, Refusal};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{RESPONSE_TIMEOUT, SteeredClock, ms, secs, soon, timed, within_an_hour};

fn stand(keeper: &Keeper) -> Candidacy {
    keeper.election("jobs").stand().unwrap()
}

/// Checks the candidates every 50 ms. Returns whether one of them has a term at the end.
async fn has_leader_after(seconds: u32, candidates: &[Candidacy]) -> bool {
    let leaders = || candidates.iter().filter(|one| one.term().is_some()).count();
    for _ in 0..seconds * 20 {
        sleep(ms(50)).await;
        assert!(leaders() <= 1, "two holders: {candidates:?}");
    }
    leaders() == 1
}

/// The CLI reports the end of an outage when a standby was served after its latest error.
#[test(paused, model = STORES)]
async fn a_standby_counts_as_served_only_after_the_outage(store: Store) {
    let fleet = Fleet::on(store);
    let mut leader = stand(&fleet.keeper());
    leader.changed().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let standby = stand(&keeper);
    sleep(secs(1)).await;

    link.partition();
    drop(within_an_hour(standby.next_error()).await);
    for _ in 0..30 {
        sleep(secs(1)).await;
        assert_eq!(standby.time_since_served(), None);
    }

    link.heal();
    sleep(secs(15)).await;
    assert!(standby.time_since_served().unwrap() <= secs(15));
}

/// A single campaign gives up after ten seconds, and each of these outages lasts longer.
#[test(paused, model = STORES)]
async fn each_candidate_outlasts_an_outage(store: Store) {
    for (fault, seconds) in [
        (Fault::RefuseConnection, 14),
        (Fault::RefuseConnection, 120),
        (Fault::Lose, 120),
    ] {
        let fleet = Fleet::on(store);
        let mut candidates: Vec<_> = (0..3).map(|_| stand(&fleet.keeper())).collect();
        assert!(has_leader_after(1, &candidates).await);

        let outage = fleet.network.on(Matcher::any()).inject(fault);
        // The term survives an outage that is shorter than the default lease of 30 seconds.
        assert_eq!(has_leader_after(seconds, &candidates).await, seconds < 30);

        outage.remove();

        // Each candidate leads in turn, when the one before it is dropped.
        while !candidates.is_empty() {
            assert!(has_leader_after(40, &candidates).await, "{fault:?} for {seconds} s");
            candidates.retain(|candidate| candidate.term().is_none());
        }
    }
}

#[test(paused, model = STORES)]
async fn a_leader_that_is_cut_off_steps_down_first_and_stands_by(store: Store) {
    let fleet = Fleet::on(store);
    let (link, keeper) = fleet.process(Keeper::builder());
    let mut first = stand(&keeper);
    let term = first.changed().await.unwrap();
    let both = [first, stand(&fleet.keeper())];

    // The first candidate is cut off for two leases, and the second takes over.
    link.partition();
    assert!(has_leader_after(60, &both).await);
    assert!(both[1].term() > term);
    assert!(soon("an error", both[0].next_error()).await.is_unreachable());

    // The first is back, but stands by until the second resigns.
    link.heal();
    assert!(has_leader_after(15, &both).await);

    both[1].resign().await.unwrap();
    assert!(has_leader_after(1, &both).await);
    assert!(both[0].is_leader());
}

/// No task runs between a jump of the clock and the call of `is_leader`.
#[test(paused, model = STORES)]
async fn the_clock_alone_ends_a_term(store: Store) {
    let fleet = Fleet::on(store);
    let clock = SteeredClock::running();
    let mut candidacy = stand(&fleet.process(Keeper::builder().clock(clock.clone())).1);
    candidacy.changed().await.unwrap();

    clock.put_forward(candidacy.hold().unwrap().remaining() - ms(1));
    assert!(candidacy.term().is_some());

    clock.put_forward(ms(1));
    assert_eq!(candidacy.term(), None);
}

#[test(paused, model = STORES)]
async fn a_lasting_error_is_reported_and_retried_slowly(store: Store) {
    let fleet = Fleet::on(store);
    let refusing = fleet.network.on(Matcher::requests()).refuse(Refusal::Permission);
    let mut candidacy = stand(&fleet.keeper());

    let error = soon("an error", candidacy.next_error()).await;
    assert_matches!(error, Error::Refused { .. });

    // A generous bound for a minute of retries: four requests a second.
    sleep(secs(60)).await;
    assert!(refusing.times_fired() <= 4 * 60, "{}", refusing.times_fired());

    refusing.remove();
    assert!(soon("a term", candidacy.changed()).await.unwrap().is_some());
}

#[test(paused, model = STORES)]
async fn a_standby_resigns_in_time_without_its_server(store: Store) {
    let fleet = Fleet::on(store);
    let mut leader = stand(&fleet.keeper());
    leader.changed().await.unwrap();
    let (link, keeper) = fleet.process(Keeper::builder());
    let standby = stand(&keeper);
    sleep(secs(1)).await;

    link.partition();
    let (resigned, took) = timed(standby.resign()).await;

    // Redis stores nothing for a waiting candidate.
    let is_expected = matches!(
        (store.flavour(), &resigned),
        (None, Ok(())) | (Some(_), Err(Error::ReleaseUnconfirmed { .. }))
    );
    assert!(is_expected, "{resigned:?}");
    assert!(took <= RESPONSE_TIMEOUT + ms(10), "{resigned:?}, {took:?}");
}

#[test(paused, model = STORES)]
async fn a_refused_resignation_names_the_refusal(store: Store) {
    // The release gives up after the first of these, and retries after the second.
    for refusal in [Refusal::Permission, Refusal::ReadOnly] {
        let fleet = Fleet::on(store);
        let mut leader = stand(&fleet.keeper());
        leader.changed().await.unwrap();

        let _refusing = fleet.network.on(Matcher::requests()).refuse(refusal);
        let error = leader.resign().await.unwrap_err();

        assert_matches!(error, Error::ReleaseUnconfirmed { .. });
        assert!(error.to_string().contains(&refusal.to_string()), "{error}");
    }
}
