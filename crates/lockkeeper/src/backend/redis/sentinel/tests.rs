//! How the votes are counted, and how long they and their callers last.

use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Matcher, Proxy, ReplicatedGroup, wait_until};
use tokio::time::sleep;

use self::warnings::Warnings;
use super::*;
use crate::base::clock::SystemClock;

#[allow(dead_code, reason = "the simulation's tests use the rest")]
#[path = "../../../../tests/simulation/fixture/warnings.rs"]
mod warnings;

const SOON: Duration = Duration::from_secs(30);

fn sentinels_at(hosts: &str, parameters: &str) -> Sentinels {
    let config = RedisConfig::from_url(&format!("redis+sentinel://{hosts}/{MASTER_NAME}?{parameters}")).unwrap();
    let master = CurrentMaster::new(&config, &(Arc::new(SystemClock) as _), Arc::default());
    Sentinels::new(&config, config.sentinels().unwrap(), master)
}

/// A vote that counts for a second.
fn vote_for(port: u16) -> Vote {
    Vote::For {
        master: ("node".to_owned(), port),
        replicas: Ok(0),
        until: Instant::now() + Duration::from_secs(1),
    }
}

fn failure() -> Vote {
    Vote::Failed(StepError::not_sent("connection refused"))
}

#[test(paused)]
async fn only_a_majority_for_another_master_retires_the_old_one() {
    let sentinels = sentinels_at("a,b,c", "");
    sentinels.cast(0, vote_for(1));
    sentinels.cast(1, vote_for(1));
    let first = sentinels.master.get();

    sentinels.cast(0, vote_for(2));
    sentinels.cast(2, failure());
    assert!(!first.retired.initialized());

    sentinels.cast(1, vote_for(2));
    assert!(first.retired.initialized());
    assert_eq!(sentinels.master.get().config.server(), "node:2");
    assert_eq!(*sentinels.master.changes.borrow(), 1);
}

/// A sentinel that is cut off with the master may have been reset, and know no replica.
#[test(paused)]
async fn replicas_are_forgotten_only_by_a_majority() {
    let sentinels = sentinels_at("a,b,c", "");
    let knowing = |replicas| Vote::For {
        master: ("node".to_owned(), 1),
        replicas: Ok(replicas),
        until: Instant::now() + Duration::from_secs(1),
    };
    sentinels.cast(0, knowing(1));
    sentinels.cast(1, knowing(2));
    assert_eq!(sentinels.known_replicas(), Ok(2));

    sleep(Duration::from_secs(1)).await;
    sentinels.cast(0, knowing(0));
    assert_eq!(sentinels.known_replicas(), Ok(2));

    sentinels.cast(2, knowing(1));
    assert_eq!(sentinels.known_replicas(), Ok(1));
}

#[test(paused)]
async fn a_vote_does_not_count_once_the_next_is_overdue() {
    let sentinels = sentinels_at("a,b,c", "");
    sentinels.cast(0, vote_for(1));
    sleep(Duration::from_secs(1)).await;

    sentinels.cast(1, vote_for(1));

    assert!(sentinels.majority().now_or_never().is_none());
}

#[test(paused)]
async fn a_caller_waits_for_failed_sentinels_until_they_have_failed_again() {
    let sentinels = sentinels_at("a,b,c", "");
    sentinels.cast(0, vote_for(1));
    sentinels.cast(1, Vote::UnknownName);
    sentinels.cast(2, failure());

    let mut caller = Box::pin(sentinels.majority());
    assert!((&mut caller).now_or_never().is_none());
    sentinels.cast(1, Vote::UnknownName);
    assert!((&mut caller).now_or_never().is_none());
    sentinels.cast(2, failure());

    let error = caller.now_or_never().unwrap().unwrap_err();
    let details = "of 3, 1 report node:1, 1 know no master of this name, 1 are unavailable (connection refused)";
    assert!(format!("{error:?}").contains(details), "{error:?}");
}

/// An attempt to connect runs on its caller's runtime, but the votes are collected on the keeper's.
#[test(paused)]
async fn a_task_that_outlives_the_keeper_stops_waiting() {
    let unwatched = sentinels_at("a,b,c", "");

    let result = timeout(SOON, unwatched.majority()).await.expect("the wait ends");

    let error = result.map(drop).unwrap_err();
    assert!(format!("{error:?}").contains("3 have not replied"), "{error:?}");
}

/// Such a keeper works until the next failover, so nothing else would tell the operator.
#[test(paused)]
async fn each_minute_long_loss_of_the_majority_is_logged_once() {
    let warnings = Warnings::collect();
    let sentinels = sentinels_at("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", "");
    let minute = Duration::from_mins(1);
    let second = Duration::from_secs(1);

    let scene = async {
        for outages in 1..=2 {
            for member in 0..3 {
                sentinels.cast(member, vote_for(1));
            }
            sleep(minute - second).await;
            assert_eq!(warnings.count("no majority"), outages - 1);

            sleep(2 * second).await;
            assert_eq!(warnings.count("no majority"), outages);

            sleep(3 * minute).await;
            assert_eq!(warnings.count("no majority"), outages);
        }
    };
    sentinels.watch_during(scene).await;
}

#[test]
fn a_hurried_question_does_not_put_a_fleet_in_step() {
    let announced = Instant::now();
    let due = [100, 900].map(|ms| announced + Duration::from_millis(ms));

    assert_eq!(due.map(|due| watch::question_after(announced, due)), due);
}

/// A vote counts for six seconds from its question, so for 2.15 from such a late reply. With a pause of a second after
/// each reply, these two sentinels would take turns.
#[test(long, multi_thread)]
async fn slow_sentinels_whose_replies_are_out_of_phase_make_a_majority() {
    let latency = Duration::from_millis(3_850);
    let shift = Duration::from_millis(2_425);
    let group = ReplicatedGroup::builder().replicas(0).sentinels(2).start().await;
    let [first, second] = [0, 1].map(|member| Proxy::start(group.sentinels()[member].address()));
    let sentinels = sentinels_at(
        &format!("{},{}", first.address(), second.address()),
        "connect-timeout=20s",
    );
    let has_majority = async || matches!(sentinels.votes.borrow().count(Instant::now()), VoteCount::Majority(_));

    let scene = async {
        wait_until("the first majority", SOON, has_majority).await;

        let question = || Matcher::command("SENTINEL");
        first.on(question()).delay_replies(latency);
        // The delays of two rules add up, so only the first of these replies is quicker.
        second.on(question()).delay_replies(latency - shift).fired().await;
        second.on(question()).delay_replies(shift).fired_times(2, SOON).await;

        wait_until("a majority of slow replies", SOON, has_majority).await;
    };
    sentinels.watch_during(scene).await;
}
