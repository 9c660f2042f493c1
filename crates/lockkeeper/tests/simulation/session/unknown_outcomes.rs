//! A write to a record whose reply is lost together with its session. The random simulation found these cases.

use std::time::Duration;

use lockkeeper::simulation::{Fault, Flavour};
use lockkeeper::{Effect, Error};
use tokio::time::{sleep, timeout};

use super::site::Process;
use super::{Site, commits};
use crate::fixture::timed;

const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const PARTITION: Duration = Duration::from_secs(5);

/// The time for one unanswered request and one pause before a retry.
const RECOVERY: Duration = Duration::from_millis(2_500);

/// A process whose next write to `name` is lost, and its session with it.
async fn cut_off_at_its_write(site: &Site, name: &str) -> Process {
    let process = site.process_for(SESSION_TIMEOUT).await;
    process
        .link
        .on(commits(name))
        .nth(1)
        .inject(Fault::Partition(PARTITION));
    process
}

#[test(paused, model = Flavour::ALL)]
async fn an_outcome_that_no_retry_can_learn_is_reported_at_once(flavour: Flavour) {
    let site = Site::on(flavour);
    site.process().await.latch("gate").try_set_count(2).await.unwrap();
    let latch = cut_off_at_its_write(&site, "gate").await.latch("gate");
    let (result, took) = timed(latch.count_down()).await;
    let error = result.unwrap_err();
    assert!(
        error.is_unreachable() && error.effect() == Effect::Possible,
        "{error:?}"
    );
    assert!(took < PARTITION + RECOVERY, "{took:?}");
}

#[test(paused, model = Flavour::ALL)]
async fn a_participant_that_is_told_of_a_break_has_broken_its_round(flavour: Flavour) {
    for parties in [2, 3] {
        let site = Site::on(flavour);
        let early = site.process().await.barrier("start", parties);
        let early = tokio::spawn(async move { early.wait().await });
        sleep(Duration::from_secs(1)).await;
        let late = cut_off_at_its_write(&site, "start").await.barrier("start", parties);
        let result = late.wait().await;
        assert!(matches!(result, Err(Error::BarrierBroken { .. })), "{result:?}");
        let result = timeout(Duration::from_secs(1), early).await;
        assert!(matches!(result, Ok(Ok(Err(Error::BarrierBroken { .. })))), "{result:?}");
    }
}

#[test(paused, model = Flavour::ALL)]
async fn an_arrival_is_repeated_if_its_lost_write_only_created_the_barrier(flavour: Flavour) {
    let site = Site::on(flavour);
    let barrier = cut_off_at_its_write(&site, "start").await.barrier("start", 1);
    assert!(barrier.wait().await.unwrap().is_leader());
}
