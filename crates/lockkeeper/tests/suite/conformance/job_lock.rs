//! The job lock keeps `at_least` and `at_most`, however a run ends.

use std::time::Duration;

use lockkeeper::{Error, HoldState, InvalidInput, JobLock, Keeper, Layout, Lease, LossReason, ObjectKind, Unlocked};
use tokio::time::Instant;

use super::capability::Capability;
use super::timing::assert_just_expired;
use super::{Stage, Stages};
use crate::fixture::{HOUR, SOON, Started, ms, soon, spawn, succeeding, until};

const STAGES: Stages = Stages::BOTH_LAYOUTS.needing(&[Capability::OtherObjects]);

const LEAST: Duration = Duration::from_millis(700);

fn job_lock(stage: &Stage, keeper: &Keeper, name: &str) -> JobLock {
    keeper.job_lock(name).layout(stage.layout())
}

async fn is_none(what: &str, job_lock: &JobLock) {
    let started = soon(what, job_lock.try_start()).await.unwrap();
    assert!(
        matches!(started, lockkeeper::JobRun::Skipped),
        "two holders, {what}: {started:?}"
    );
}

/// Waits until `name` has the cooldown of a run with a least time of an hour.
async fn cools_down(keeper: &Keeper, name: &str) {
    until("the cooldown", async || {
        let found = keeper.inspect(name).await.unwrap();
        found.cooldown.is_some_and(|left| left > HOUR / 2)
    })
    .await;
}

/// Waits until a run can start, and ends that run.
async fn begin(job_lock: &JobLock) {
    let patient = job_lock.clone().max_wait(SOON);
    let started = soon("the next run", patient.try_start()).await.unwrap();
    let run = started.started().expect("the cooldown expires");
    assert_eq!(run.unlock().await, Ok(Unlocked::Freed));
}

/// Asserts that the next run starts exactly `least` after the one that started at `before`.
async fn begins_after(job_lock: &JobLock, before: Instant, least: Duration) {
    begin(job_lock).await;
    assert_just_expired(before, least);
}

#[test(on = STAGES.core())]
async fn a_run_keeps_others_out_for_its_least_time(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);

    let job = job_lock(&stage, &first, "job").at_least(HOUR);
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    is_none("a second run", &job_lock(&stage, &second, "job").at_least(HOUR)).await;
    let found = second.inspect("job").await.unwrap();
    assert_eq!((found.holders.len(), found.cooldown), (1, None));
    assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown));
    let found = second.inspect("job").await.unwrap();
    assert_eq!(
        (found.kind, found.layout),
        (Some(ObjectKind::Mutex), stage.stored_layout())
    );
    assert!(found.holders.is_empty() && !found.is_held());
    assert!(
        found.cooldown.is_some_and(|left| left > HOUR / 2 && left <= HOUR),
        "{found:?}"
    );
    // The cooldown blocks the same process, other processes and ordinary locks.
    is_none("a run in the cooldown", &job).await;
    is_none("another's run in the cooldown", &job_lock(&stage, &second, "job")).await;
    for keeper in [&first, &second] {
        let refused = stage.mutex(keeper, "job").try_lock().await;
        assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    }
}

#[test(on = STAGES.in_virtual_time())]
async fn the_cooldown_is_the_rest_of_the_least_time(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let (job, before) = (job_lock(&stage, &first, "job").at_least(LEAST), Instant::now());
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    tokio::time::sleep(ms(200)).await;
    assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown));
    // etcd reports only whole seconds as passed.
    let left = if stage.is_etcd() { LEAST } else { ms(500) };
    assert_eq!(second.inspect("job").await.unwrap().cooldown, Some(left));
    begins_after(&job_lock(&stage, &second, "job"), before, LEAST).await;
}

#[test(on = STAGES)]
async fn a_drop_and_a_close_store_the_cooldown(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let start = async |name| job_lock(&stage, &first, name).at_least(HOUR).try_start().await;
    drop(start("dropped").await.unwrap().started().expect("nobody else is here"));
    cools_down(&second, "dropped").await;
    let _run = start("closed").await.unwrap().started().expect("nobody else is here");
    assert_eq!(first.close().await.freed, ["closed"]);
    cools_down(&second, "closed").await;
    for name in ["dropped", "closed"] {
        is_none("a run in the cooldown", &job_lock(&stage, &second, name)).await;
    }
}

#[test(on = STAGES.in_virtual_time())]
async fn a_run_longer_than_its_least_time_frees_at_once(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    for least in [Duration::ZERO, Duration::from_millis(20)] {
        let job = job_lock(&stage, &first, "long").at_least(least);
        let ran = job
            .run(|_| succeeding(tokio::time::sleep(Duration::from_millis(60))))
            .await
            .unwrap();
        assert_eq!(ran, Some(()), "nobody else is here");
        let guard = stage.mutex(&second, "long").try_lock().await.unwrap();
        guard.unlock().await.unwrap();
    }
}

#[test(on = STAGES)]
async fn one_of_many_begins(stage: Stage) {
    let keepers = [stage.keeper().await, stage.keeper().await, stage.keeper().await];
    for round in 0..20 {
        let name = format!("round {round}");
        let tries = (0..12).map(|number| {
            let job = job_lock(&stage, &keepers[number % 3], &name).at_least(HOUR);
            spawn(async move { job.run(async |hold| Ok::<_, Error>(hold.token())).await })
        });
        let mut began = 0;
        for outcome in futures_util::future::join_all(tries).await {
            began += usize::from(outcome.unwrap().unwrap().is_some());
        }
        assert_eq!(began, 1, "two holders or none in {name}");
    }
}

#[test(on = STAGES.in_virtual_time())]
async fn a_dropped_or_cancelled_run_starts_the_cooldown(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let other = job_lock(&stage, &second, "dropped");
    let before = Instant::now();
    let job = job_lock(&stage, &first, "dropped").at_least(LEAST);
    drop(job.try_start().await.unwrap().started().expect("nobody else is here"));
    is_none("a run after a drop", &other).await;
    begins_after(&other, before, LEAST).await;

    let before = Instant::now();
    // Let the work start, or the run would not count.
    let (begins, begun) = tokio::sync::oneshot::channel();
    let working = spawn(async move {
        let work = async |_| {
            begins.send(()).expect("somebody waits for it");
            std::future::pending::<()>().await;
        };
        job.max_wait(SOON).run(|hold| succeeding(work(hold))).await
    });
    soon("the work", begun).await.unwrap();
    assert!(second.inspect("dropped").await.unwrap().is_held());
    working.abort();
    assert!(working.await.unwrap_err().is_cancelled());
    begins_after(&other, before, LEAST).await;
}

#[test(on = STAGES.in_virtual_time())]
async fn a_waiter_that_saw_the_run_starts_after_its_cooldown(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let (job, other) = (job_lock(&stage, &first, "job"), job_lock(&stage, &second, "job"));
    let before = Instant::now();
    let run = job.at_least(LEAST).try_start().await.unwrap().started().unwrap();
    tokio::join!(begin(&other), async {
        tokio::time::sleep(LEAST / 2).await;
        assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown));
    });
    // A cooldown starts without a signal. The waiter finds it by a re-check after a second, plus a tenth of jitter.
    assert!(
        (LEAST..=ms(1_100)).contains(&before.elapsed()),
        "{:?}",
        before.elapsed()
    );
}

#[test(on = STAGES.in_virtual_time())]
async fn an_overlong_run_is_cancelled_and_starts_the_cooldown(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let before = Instant::now();
    let job = job_lock(&stage, &first, "hung").at_least(2 * LEAST).at_most(LEAST);
    let ran = soon("cancelled work", job.run(|_| succeeding(std::future::pending::<()>()))).await;
    assert_eq!(ran, Err(Error::Lost(LossReason::DeadlinePassed)));
    // The drift allowance and the margin lie between the cancellation and the end of the key.
    assert_eq!(before.elapsed(), LEAST - ms(9 + 70));
    begins_after(&job_lock(&stage, &second, "hung"), before, 2 * LEAST).await;
}

#[test(on = STAGES.in_virtual_time())]
async fn a_guard_that_outlives_its_lease_keeps_the_period(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let job = |keeper| job_lock(&stage, keeper, "overdue").at_least(HOUR).at_most(2 * LEAST);
    let run = job(&first)
        .max_wait(SOON)
        .try_start()
        .await
        .unwrap()
        .started()
        .expect("no other run");
    tokio::time::sleep(3 * LEAST).await;
    assert_eq!(run.state(), HoldState::Lost(LossReason::DeadlinePassed));
    is_none("a run after the lease", &job(&second)).await;
    drop(run);
    cools_down(&second, "overdue").await;
    is_none("a run after the drop", &job(&second)).await;
}

#[test(on = STAGES.in_virtual_time())]
async fn a_lost_run_can_still_be_abandoned(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let job = job_lock(&stage, &first, "unused").at_least(HOUR).at_most(2 * LEAST);
    let run = job
        .max_wait(SOON)
        .try_start()
        .await
        .unwrap()
        .started()
        .expect("no other run");
    tokio::time::sleep(3 * LEAST).await;
    assert_eq!(run.abandon().await, Err(Error::Lost(LossReason::DeadlinePassed)));
    begin(&job_lock(&stage, &second, "unused")).await;
}

#[test(on = STAGES)]
async fn no_renewal_shortens_the_period(stage: Stage) {
    let keeper = stage.keeper().await;
    let job = job_lock(&stage, &keeper, "extended").at_least(HOUR);
    let run = job.try_start().await.unwrap().started().expect("no other run");
    run.extend(HOUR / 60).await.unwrap();
    let found = keeper.inspect("extended").await.unwrap();
    stage.check_ttl(found.holders[0].time_left, HOUR / 2..=HOUR);
}

#[test(on = STAGES.in_virtual_time())]
async fn a_renewed_run_starts_the_cooldown_too(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let before = Instant::now();
    let lease = Lease::renewed(Duration::from_secs(2));
    let job = job_lock(&stage, &first, "renewed").lease(lease).at_least(5 * LEAST);
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    // Beyond the lease, so that only renewal can have kept it.
    tokio::time::sleep(3 * LEAST).await;
    assert_eq!(run.state(), HoldState::Held);
    assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown));
    begins_after(&job_lock(&stage, &second, "renewed"), before, 5 * LEAST).await;
}

#[test(on = STAGES)]
async fn the_old_run_cannot_change_the_cooldown(stage: Stage) {
    let keeper = stage.keeper().await;
    let job = job_lock(&stage, &keeper, "late").at_least(HOUR);
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    let owner = run.owner().to_owned();
    assert_eq!(run.unlock().await, Ok(Unlocked::Cooldown));
    let before = keeper.inspect("late").await.unwrap().cooldown.expect("a cooldown");
    // Neither a new attempt nor closing the keeper may change the cooldown.
    is_none("a run in the cooldown", &job.clone().at_least(4 * HOUR)).await;
    drop(job);
    keeper.close().await;
    let found = stage.keeper().await.inspect("late").await.unwrap();
    assert!(found.cooldown.is_some_and(|left| left <= before), "{found:?}");
    assert!(!format!("{found:?}").contains(&owner));
}

#[test(on = STAGES)]
async fn only_force_ends_a_cooldown_early(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let job = job_lock(&stage, &first, "forced").at_least(HOUR);
    job.run(|_| succeeding(async {}))
        .await
        .unwrap()
        .expect("nobody else is here");
    assert_eq!(second.force_unlock("forced").await, Ok(true));
    assert!(job.try_start().await.unwrap().is_started());
}

#[test(on = STAGES)]
async fn a_withdrawn_run_does_not_count(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let job = job_lock(&stage, &first, "taken back").at_least(HOUR);
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    assert_eq!(run.abandon().await, Ok(Unlocked::Freed));
    let next = job_lock(&stage, &second, "taken back").try_start().await.unwrap();
    assert!(next.is_started());
}

#[test(on = STAGES.in_virtual_time())]
async fn a_waiter_starts_when_the_cooldown_expires(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let before = Instant::now();
    let job = job_lock(&stage, &first, "waited").at_least(LEAST);
    job.run(|_| succeeding(async {}))
        .await
        .unwrap()
        .expect("nobody else is here");
    // An ordinary waiter gets no signal when the cooldown expires. It retries by the key's TTL.
    let mutex = stage.mutex(&second, "waited").max_wait(SOON);
    let guard = soon("the lock", mutex.lock()).await.unwrap();
    assert_just_expired(before, LEAST);
    let before = Instant::now();
    let late = job
        .clone()
        .max_wait(Duration::from_millis(200))
        .try_start()
        .await
        .unwrap();
    assert_eq!((late.is_skipped(), before.elapsed()), (true, ms(200)));
    guard.unlock().await.unwrap();
}

#[test(on = STAGES.in_virtual_time())]
async fn closing_the_keeper_starts_the_cooldown(stage: Stage) {
    let (first, second) = (stage.keeper().await, stage.keeper().await);
    let before = Instant::now();
    let run = job_lock(&stage, &first, "closed")
        .at_least(LEAST)
        .try_start()
        .await
        .unwrap();
    let run = run.started().expect("nobody else is here");
    assert_eq!(first.close().await.freed, ["closed"]);
    assert_eq!(run.state(), HoldState::Lost(LossReason::KeeperClosed));
    // The cooldown's keeper no longer removes it, and a lease on etcd lasts whole seconds.
    let least = if stage.is_etcd() { ms(1_000) } else { LEAST };
    begins_after(&job_lock(&stage, &second, "closed"), before, least).await;
}

#[test(on = STAGES.shared_layer())]
async fn bad_times_and_other_kinds_are_reported(stage: Stage) {
    let keeper = stage.keeper().await;
    let day = Duration::from_secs(24 * 3600);
    let refused = keeper.job_lock("a").at_least(401 * day).try_start().await;
    assert!(
        matches!(
            refused,
            Err(Error::Invalid {
                what: InvalidInput::Lease,
                ..
            })
        ),
        "{refused:?}"
    );
    let refused = keeper.job_lock("a").at_most(Duration::ZERO).try_start().await;
    assert!(
        matches!(
            refused,
            Err(Error::Invalid {
                what: InvalidInput::Lease,
                ..
            })
        ),
        "{refused:?}"
    );
    let refused = keeper.job_lock("").try_start().await;
    assert!(
        matches!(
            refused,
            Err(Error::Invalid {
                what: InvalidInput::Name,
                ..
            })
        ),
        "{refused:?}"
    );
    let guard = stage.mutex(&keeper, "a").lock().await.unwrap();
    let other = match stage.layout() {
        Layout::Plain => Layout::Redisson,
        _ => Layout::Plain,
    };
    let refused = keeper.job_lock("a").layout(other).try_start().await;
    match (refused, stage.has_sessions()) {
        (Err(Error::WrongKind { .. }), false) | (Err(Error::Unsupported { .. }), true) => {}
        other => panic!("{other:?}"),
    }
    guard.unlock().await.unwrap();
}
