//! The election, when requests, replies and messages are lost.

use std::assert_matches;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Unlocked};
use tokio::time::{Instant, sleep};

use super::{assert_nothing_left_of, new_redis};
use crate::fixture::{RECHECK, ROUND_TRIP, Traffic, acquires, ms, releases, soon, spawn, timed, within_an_hour};

#[test(paused)]
async fn a_lost_reply_costs_no_term() {
    let redis = new_redis();
    let client = redis.client_within(ms(200));
    let other = redis.client();
    let mut observation = other.election("lost").observe();
    assert_eq!(observation.changed().await.unwrap(), None);

    // The reply to the campaign is lost.
    client.link.on(acquires("lost")).swallow_reply_then_reset();
    let election = client.election("lost").candidate("one");
    let (leadership, leader) = tokio::join!(election.campaign(), observation.changed());
    let leadership = leadership.unwrap();
    assert_eq!(
        leader.unwrap().unwrap().term,
        Some(leadership.token()),
        "the retry got the same term"
    );

    // The first release is lost too.
    client.link.on(releases("lost")).nth(1).black_hole();
    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(client.traffic("lost"), Traffic::NONE.acquires(2).releases(2));

    let (result, took) = timed(observation.changed()).await;
    assert_eq!(result.unwrap(), None);
    assert_eq!(took, ROUND_TRIP);

    drop(observation);
    assert_nothing_left_of(&redis, "lost").await;
}

#[test(paused)]
async fn a_campaign_that_nobody_waits_for_is_withdrawn() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client().election("gone");

    let held_back = client.link.on(acquires("gone")).hold_replies();
    let election = client.election("gone");
    let call = spawn(async move { election.campaign().await.map(drop) });
    held_back.fired().await;
    assert!(other.leader().await.unwrap().is_some(), "elected, and nobody knows");

    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    sleep(ROUND_TRIP).await;
    held_back.release();

    let leadership = other.try_campaign().await.unwrap();
    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);
    assert_nothing_left_of(&redis, "gone").await;
}

#[test(paused)]
async fn a_lost_message_costs_one_recheck() {
    let redis = new_redis();
    let client = redis.client();
    // The observer would also ask again when the lease ends.
    let election = redis.client().election("unheard").lease(Lease::fixed(RECHECK * 10));
    let leadership = election.campaign().await.unwrap();

    let mut observation = client.election("unheard").observe();
    assert_eq!(
        observation.changed().await.unwrap().unwrap().term,
        Some(leadership.token())
    );

    let observing = spawn(async move { observation.changed().await });
    redis.wait_for_subscriber("unheard").await;

    // The term ends without a message.
    redis.server().remove("unheard");
    assert_eq!(within_an_hour(observing).await.unwrap().unwrap(), None);

    let [.., before, last] = &*client.link.calls(&Matcher::requests()) else {
        panic!("fewer than two queries")
    };
    // A pause has up to a tenth of jitter.
    let pause = last.at - before.at - ROUND_TRIP;
    assert!((RECHECK..=RECHECK + RECHECK / 10).contains(&pause), "{pause:?}");
}

#[test(paused)]
async fn an_observation_outlives_an_outage_and_reports_it() {
    let redis = new_redis();
    let client = redis.client_from(Keeper::builder().unreachable_after(ms(800)));
    let mut observation = client.election("outage").observe();
    assert_eq!(observation.changed().await.unwrap(), None);

    let refusing = client.link.on(Matcher::any()).refuse_connections();
    redis.server().drop_subscribers();
    let error = soon("the outage", observation.changed()).await.unwrap_err();
    assert_matches!(error, Error::Unreachable { .. });

    let leadership = redis.client().election("outage").campaign().await.unwrap();
    refusing.remove();
    let missed = soon("what was missed", observation.changed()).await;
    assert_eq!(missed.unwrap().unwrap().term, Some(leadership.token()));
}

/// A leader that is cut off stops by its own clock before the next one leads.
#[test(paused)]
async fn a_cut_leader_stops_before_the_next_one_leads() {
    let redis = new_redis();
    let lease = ms(1_500);
    let began = Instant::now();
    let client = redis.client();
    let other = redis.client().election("cut");
    let election = client.election("cut").lease(Lease::renewed(lease));
    let leadership = election.campaign().await.unwrap();
    let campaigning = spawn(async move { other.campaign().await });

    client.link.partition();
    let reason = soon("the loss", leadership.lost()).await;
    assert_matches!(reason, LossReason::RenewalFailed(_));
    // Drift and margin take 167 ms.
    assert_eq!(began.elapsed(), lease - ms(167));
    assert_eq!(leadership.state(), HoldState::Lost(reason.clone()));

    let next = soon("the next leader", campaigning).await.unwrap().unwrap();
    // The candidate's timer follows the key's TTL, and adds a millisecond.
    assert_eq!(began.elapsed(), lease + ms(1) + ROUND_TRIP * 2);
    assert!(next.token() > leadership.token());

    client.link.heal();
    assert_lost!(leadership.unlock().await, reason);
    assert_eq!(client.inspect("cut").await.unwrap().holders[0].owner, next.owner());
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}
