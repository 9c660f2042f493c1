//! Many keepers share one mutex while the replica is frozen. Each would delay all others if it paused as the holder.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::one_replica::{Deployment, Servers, SilentReplica, TAG};
use tokio::time::{Instant, sleep, sleep_until};

use super::PAUSE_ENDS_WITHIN;
use crate::fixture::{ms, spawn};

const KEEPERS: u32 = 16;

/// Each keeper starts a call this often, whatever has become of its earlier ones.
const PERIOD: Duration = Duration::from_secs(5);

const WORK: Duration = ms(100);

/// Longer than the pause and the backlog that it leaves.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// For how long the grants are counted, before the freeze and after the pause.
const WINDOW: Duration = Duration::from_secs(10);

/// Returns when the lock was granted.
async fn work_at(due: Instant, keeper: Keeper) -> Result<Instant, Error> {
    sleep_until(due).await;
    let guard = keeper.mutex(format!("{TAG}:shared")).max_wait(MAX_WAIT).lock().await?;
    let granted = Instant::now();

    sleep(WORK).await;
    guard.unlock().await?;
    Ok(granted)
}

#[test(multi_thread, long = [Deployment::Sentinel, Deployment::Cluster(3)])]
async fn a_crowd_regains_its_rate_beside_a_frozen_replica(deployment: Deployment) {
    let servers = Servers::start(deployment, SilentReplica::StaysListed).await;
    let url = servers.url();
    let keepers = try_join_all((0..KEEPERS).map(|_| Keeper::connect(&url))).await.unwrap();

    let start = Instant::now();
    let before = start..start + WINDOW;
    let after = before.end + PAUSE_ENDS_WITHIN..before.end + PAUSE_ENDS_WITHIN + WINDOW;
    let schedule = (0..).map(|turn| start + PERIOD * turn / KEEPERS);
    let turns = schedule.take_while(|due| *due < after.end).zip(keepers.iter().cycle());
    let calls: Vec<_> = turns.map(|(due, keeper)| spawn(work_at(due, keeper.clone()))).collect();

    sleep_until(before.end).await;
    servers.replica().freeze();
    let outcomes: Vec<_> = join_all(calls).await.into_iter().map(Result::unwrap).collect();

    let grants_in = |window: &Range<Instant>| outcomes.iter().flatten().filter(|at| window.contains(at)).count();
    let usual = grants_in(&before);
    let regained = grants_in(&after);
    let errors: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    note!("{usual} grants before the freeze, and {regained} after the pause");
    assert!(
        errors.is_empty(),
        "{} of {} calls failed, first: {}",
        errors.len(),
        outcomes.len(),
        errors[0]
    );
    assert_in_time!(regained * 100 >= usual * 80, "{regained} grants instead of {usual}");
}
