//! The election, when requests, replies and messages are lost.

use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};

use crate::fixture::{Bed, SOON, soon, spawn};

const LIMIT: Duration = Duration::from_millis(200);

/// Requests on this election.
fn requests(name: &str) -> Matcher {
    Matcher::scripts().containing(name)
}

#[test(wire, multi_thread)]
async fn a_lost_reply_costs_no_term() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy_within(LIMIT).await;
    let other = bed.direct().await;
    // Load the scripts, so that the next request is the acquire.
    keeper
        .election("warm")
        .campaign()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    let mut observation = other.election("lost").observe();
    assert_eq!(observation.changed().await, Ok(None));
    let lost = bed.proxy().on(requests("lost")).nth(1).swallow_reply_then_reset();
    let election = keeper.election("lost").candidate("one").wait(SOON);
    let leadership = soon("a leader", election.campaign()).await.unwrap();
    lost.fired().await;
    let leader = soon("the change", observation.changed()).await.unwrap().unwrap();
    assert_eq!(leader.term, leadership.token(), "the repeat got the same term");
    let lost = bed.proxy().on(requests("lost")).nth(1).black_hole();
    assert_eq!(soon("the end", leadership.unlock()).await, Ok(Unlocked::Freed));
    lost.fired().await;
    assert_eq!(soon("the vacancy", observation.changed()).await, Ok(None));
    drop(observation);
    bed.nothing_is_left_of("lost").await;
}

#[test(wire, multi_thread)]
async fn a_campaign_that_nobody_waits_for_is_withdrawn() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, other) = (bed.behind_proxy().await, bed.direct().await);
    keeper
        .election("warm")
        .campaign()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    let held_back = bed.proxy().on(requests("gone")).nth(1).hold_replies();
    let election = keeper.election("gone");
    let call = spawn(async move { election.campaign().await.map(drop) });
    held_back.fired().await;
    assert!(
        other.election("gone").leader().await.unwrap().is_some(),
        "elected, and nobody knows"
    );
    call.abort();
    assert!(call.await.unwrap_err().is_cancelled());
    let next = other.election("gone").wait(Duration::from_secs(5));
    held_back.release();
    let next = next.campaign().await.expect("long before the lease ends");
    next.unlock().await.unwrap();
    bed.nothing_is_left_of("gone").await;
}

/// A lost message delays candidates and observers by at most one re-check.
#[test(wire, multi_thread)]
async fn a_lost_message_costs_one_recheck() {
    let recheck = Duration::from_millis(600);
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy_with(Keeper::builder().recheck(recheck), "").await;
    let leadership = bed.direct().await.election("unheard").campaign().await.unwrap();
    let mut observation = keeper.election("unheard").observe();
    let leader = observation.changed().await.unwrap().unwrap();
    assert_eq!(leader.term, leadership.token());
    let observing = spawn(async move { (observation.changed().await, Instant::now()) });
    bed.somebody_listens("unheard").await;
    // Delete the key without publishing a message.
    let _: () = bed.ask(redis::cmd("DEL").arg("unheard")).await;
    let removed = Instant::now();
    let (reported, at) = soon("the vacancy", observing).await.unwrap();
    assert_eq!(reported, Ok(None));
    // Allow for 10 % jitter and a slow machine.
    assert!(at - removed < recheck * 2, "{:?}", at - removed);
    drop(leadership);
}

#[test(wire, multi_thread)]
async fn an_observation_outlives_an_outage_and_reports_it() {
    let bed = Bed::new(Layout::Redisson);
    let builder = Keeper::builder().unreachable_after(Duration::from_millis(800));
    let limit = format!("response-limit={}ms", LIMIT.as_millis());
    let keeper = bed.behind_proxy_with(builder, &limit).await;
    let other = bed.direct().await;
    let mut observation = keeper.election("outage").observe();
    assert_eq!(observation.changed().await, Ok(None));
    bed.proxy().refuse_connections();
    bed.proxy().reset_all();
    let error = soon("the outage", observation.changed()).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    let leadership = other.election("outage").campaign().await.unwrap();
    bed.proxy().accept_connections();
    let leader = soon("what was missed", async {
        loop {
            match observation.changed().await {
                Ok(reported) => break reported,
                Err(error) => assert!(error.is_unreachable(), "{error:?}"),
            }
        }
    });
    assert_eq!(leader.await.unwrap().term, leadership.token());
}

/// A leader that is cut off stops by its own clock before the next one leads.
#[test(wire, multi_thread)]
async fn a_cut_leader_stops_before_the_next_one_leads() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy_within(LIMIT).await;
    let other = bed.direct().await;
    let lease = Duration::from_millis(1_500);
    let election = keeper.election("cut").lease(Lease::renewed(lease));
    let leadership = election.campaign().await.unwrap();
    let former = leadership.handle();
    let campaigning = spawn(async move {
        let next = other.election("cut").campaign().await.unwrap();
        (next, Instant::now(), former.state())
    });
    bed.somebody_listens("cut").await;
    bed.proxy().refuse_connections();
    bed.proxy().reset_all();
    let cut = Instant::now();
    soon("the loss", leadership.lost()).await;
    let (next, led, former) = soon("the next leader", campaigning).await.unwrap();
    assert!(matches!(former, HoldState::Lost(_)), "{former:?}");
    assert!(next.token() > leadership.token());
    // The candidate's timer follows the key's TTL, so it leads within the lease plus a re-check.
    assert!(led - cut < lease + Duration::from_secs(2), "{:?}", led - cut);
    bed.proxy().accept_connections();
    wait_until("the keeper well again", SOON, async || {
        keeper.inspect("cut").await.is_ok()
    })
    .await;
    assert!(leadership.unlock().await.is_err());
    next.unlock().await.unwrap();
}
