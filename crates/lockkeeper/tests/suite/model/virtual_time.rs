//! The embedded engine honours tokio's paused clock: hours pass in no time, and nothing sleeps for real.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, LatchEnd, Lease, LossReason, Polling};
use tokio::time::{Instant, advance};

use crate::fixture::{spawn, succeeding};

const SECOND: Duration = Duration::from_secs(1);

#[test(paused)]
async fn a_renewed_hold_lives_through_hours_and_a_fixed_one_does_not() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();

    let renewed = keeper.mutex("renewed").lock().await.unwrap();
    let fixed = keeper
        .mutex("fixed")
        .lease(Lease::fixed(60 * SECOND))
        .lock()
        .await
        .unwrap();

    advance(5 * 3600 * SECOND).await;
    assert_eq!(renewed.state(), HoldState::Held);
    // The default lease of 30 s is renewed every 10 s, and the holder distrusts its last 1.3 s.
    assert!(renewed.remaining() > 18 * SECOND);
    assert_eq!(fixed.state(), HoldState::Lost(LossReason::DeadlinePassed));

    let tried = other.mutex("renewed").try_lock().await;
    assert_matches!(tried, Err(Error::Busy { .. }));
    assert!(other.mutex("fixed").try_lock().await.is_ok());
}

#[test(paused)]
async fn the_holder_stops_before_the_key_expires() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let guard = keeper
        .mutex("margin")
        .lease(Lease::fixed(10 * SECOND))
        .lock()
        .await
        .unwrap();

    let started = Instant::now();
    let lost = guard.lost();
    let waiting = spawn(async move {
        let _guard = other.mutex("margin").lock().await.unwrap();
        started.elapsed()
    });

    assert_eq!(lost.await, LossReason::DeadlinePassed);
    let stopped = started.elapsed();
    let taken = waiting.await.unwrap();

    // The deadline is the lease less a margin of 1 s and a drift allowance of 102 ms, so 8,898 ms. Both ranges allow
    // a few milliseconds for rounding.
    assert!(
        stopped >= Duration::from_millis(8897) && stopped <= Duration::from_millis(8900),
        "{stopped:?}"
    );
    assert!(
        taken >= 10 * SECOND && taken <= Duration::from_millis(10_003),
        "{taken:?}"
    );
}

#[test(paused)]
async fn a_wait_takes_exactly_its_timeout() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let _guard = keeper.mutex("budget").lock().await.unwrap();

    for mutex in [keeper.mutex("budget"), other.mutex("budget")] {
        let started = Instant::now();
        let timed_out = mutex.max_wait(90 * SECOND).lock().await;
        assert_matches!(timed_out, Err(Error::TimedOut { .. }));

        let waited = started.elapsed();
        assert!(
            waited >= 90 * SECOND && waited < 90 * SECOND + Duration::from_millis(3),
            "{waited:?}"
        );
    }
}

#[test(paused)]
async fn max_hold_is_enforced() {
    let keeper = Keeper::embedded();
    let guard = keeper.mutex("hung").max_hold(100 * SECOND).lock().await.unwrap();

    let started = Instant::now();
    assert_eq!(guard.lost().await, LossReason::MaxHoldReached);
    assert!(started.elapsed() >= 100 * SECOND && started.elapsed() < 101 * SECOND);
}

#[test(paused)]
async fn polling_pauses_as_configured() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let _guard = keeper.mutex("polled").lock().await.unwrap();

    let started = Instant::now();
    let polling = Polling::every(10 * SECOND).attempts(4);
    let failed = other.mutex("polled").polling(polling).lock().await;
    assert_matches!(failed, Err(Error::AttemptsExhausted { attempts: 4, .. }));

    // Three pauses, each with up to a tenth of jitter.
    assert!(
        started.elapsed() >= 30 * SECOND && started.elapsed() <= 34 * SECOND,
        "{:?}",
        started.elapsed()
    );
}

#[test(paused)]
async fn work_is_cancelled_at_the_deadline_and_its_value_kept_before() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("work").lease(Lease::fixed(10 * SECOND));

    let started = Instant::now();
    let ran = mutex.run(|_| succeeding(tokio::time::sleep(60 * SECOND))).await;
    assert_lost!(ran, LossReason::DeadlinePassed);
    assert!(started.elapsed() < 10 * SECOND);

    let ran = mutex.run(|_| succeeding(tokio::time::sleep(5 * SECOND))).await;
    ran.unwrap();
}

/// A local waiter gets the lock when the holder's lease expires.
#[test(paused)]
async fn local_waiters_take_over_when_the_holders_lease_ends() {
    let keeper = Keeper::embedded();
    let mutex = keeper.mutex("takeover").lease(Lease::fixed(10 * SECOND));
    let guard = mutex.lock().await.unwrap();

    let started = Instant::now();
    let next = mutex.lock().await.unwrap();
    assert!(
        started.elapsed() >= 10 * SECOND && started.elapsed() < 11 * SECOND,
        "{:?}",
        started.elapsed()
    );

    assert!(next.token() > guard.token());
    assert_lost!(guard.unlock().await, LossReason::DeadlinePassed);
    assert_eq!(next.state(), HoldState::Held);
}

/// Three machines try a nightly job every ten minutes for ten days. It runs once a day.
#[test(paused)]
async fn a_fleet_does_a_daily_job_once_a_day() {
    const MINUTE: Duration = Duration::from_mins(1);
    let first = Keeper::embedded();
    let began = Instant::now();
    let runs = Arc::new(Mutex::new(Vec::new()));

    let mut machines = Vec::new();
    for machine in 0..3 {
        let keeper = first.embedded_peer().unwrap();
        let runs = Arc::clone(&runs);
        machines.push(spawn(async move {
            let job = keeper.job("nightly").once_per(24 * 60 * MINUTE);

            // Stagger the machines, and stop just before the eleventh day.
            tokio::time::sleep(machine * 3 * MINUTE).await;
            while began.elapsed() < 10 * 24 * 60 * MINUTE - 30 * MINUTE {
                let ran = job.run(async |_| {
                    runs.lock().unwrap().push(began.elapsed());
                    tokio::time::sleep(machine * 20 * MINUTE).await;
                    Ok::<_, Error>(())
                });
                ran.await.unwrap();
                tokio::time::sleep(10 * MINUTE).await;
            }
        }));
    }

    for machine in machines {
        machine.await.unwrap();
    }

    let runs = runs.lock().unwrap();
    // The first run belongs to the day in which the test begins. Each later one follows a midnight.
    assert!((10..=11).contains(&runs.len()), "{runs:?}");
    for pair in runs[2..].windows(2) {
        assert!(
            (pair[1] - pair[0]).abs_diff(24 * 60 * MINUTE) <= 10 * MINUTE,
            "{runs:?}"
        );
    }
}

#[test(paused)]
async fn a_leader_leads_through_hours_and_its_successor_comes_with_the_end_of_its_lease() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();

    let leadership = keeper.election("scheduler").candidate("one").campaign().await.unwrap();
    let mut observation = other.election("scheduler").observe();
    assert_eq!(observation.changed().await.unwrap().unwrap().candidate, "one");

    advance(7 * 3600 * SECOND).await;
    assert_eq!(leadership.state(), HoldState::Held);
    let change = tokio::time::timeout(3600 * SECOND, observation.changed()).await;
    assert!(change.is_err());

    // The leader dies without resigning, so its 30 s lease must expire first.
    let started = Instant::now();
    let fixed = keeper.election("fixed").lease(Lease::fixed(30 * SECOND));
    let _dead = std::mem::ManuallyDrop::new(fixed.campaign().await.unwrap());

    let mut observation = other.election("fixed").observe();
    assert!(observation.changed().await.unwrap().is_some());
    assert_eq!(observation.changed().await.unwrap(), None);
    let gone = started.elapsed();
    assert!(gone >= 30 * SECOND && gone < 31 * SECOND, "{gone:?}");

    assert!(other.election("fixed").try_campaign().await.is_ok());
}

#[test(paused)]
async fn waiting_for_a_latch_costs_nothing_while_nothing_happens() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    other.latch("quiet").try_set_count(1).await.unwrap();

    let mut waits = Vec::new();
    for _ in 0..10 {
        let latch = keeper.latch("quiet");
        waits.push(spawn(async move { latch.wait().await }));
    }

    // A waiter that gets no signal checks again after about 30 s.
    tokio::time::sleep(SECOND).await;
    let before = keeper.round_trips();
    tokio::time::sleep(25 * SECOND).await;
    assert_eq!(keeper.round_trips(), before, "no re-check and no poll");

    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(keeper.round_trips(), before + 10, "one re-check each");

    other.latch("quiet").count_down().await.unwrap();
    for wait in waits {
        assert_eq!(wait.await.unwrap().unwrap(), LatchEnd::Open);
    }
}

#[test(paused)]
async fn renewed_permits_live_through_hours_and_fixed_ones_come_back_on_time() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    let semaphore = keeper.semaphore("permits");
    semaphore.try_set_permits(3).await.unwrap();

    let renewed = semaphore.acquire_many(2).await.unwrap();
    advance(5 * 3600 * SECOND).await;
    assert_eq!(renewed.state(), HoldState::Held);
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 2);

    let fixed = semaphore
        .clone()
        .lease(Lease::fixed(10 * SECOND))
        .acquire()
        .await
        .unwrap();

    let started = Instant::now();
    // An expiring permit sends no signal. The waiter's busy reply included the expiry time.
    let got = other.semaphore("permits").acquire().await.unwrap();
    let waited = started.elapsed();
    assert!(
        waited >= 10 * SECOND && waited <= 10 * SECOND + Duration::from_millis(3),
        "{waited:?}"
    );

    assert_eq!(fixed.state(), HoldState::Lost(LossReason::DeadlinePassed));
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 3);

    drop((renewed, fixed, got));
    assert_eq!(semaphore.available_permits().await.unwrap(), 3);
}

#[test(paused)]
async fn a_waiter_for_permits_retries_no_sooner_than_it_must() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    keeper.counting_semaphore("plain").try_set_permits(0).await.unwrap();

    let waiting = spawn(async move {
        let got = other.counting_semaphore("plain").acquire().await;
        (got, other.round_trips())
    });

    tokio::time::sleep(25 * SECOND).await;
    keeper.counting_semaphore("plain").release(1).await.unwrap();
    let (got, requests) = waiting.await.unwrap();
    got.unwrap();

    // Both keepers count the steps of their shared engine. Five are needed: the set, the first attempt, the one after
    // subscribing, the release and the last attempt. The head of the ticket queue also asks once a second to keep it.
    assert!(requests <= 5 + 25, "{requests}");
}

/// The guide's advice for work at one date. Replicas that start after the date must not repeat it.
#[test(paused)]
async fn a_job_that_is_due_at_one_date_runs_once() {
    const DAY: Duration = Duration::from_hours(24);
    let first = Keeper::embedded();
    let date = std::time::SystemTime::now() + DAY;
    let mut runs = Vec::new();

    for pause in [DAY + SECOND, SECOND, 300 * DAY] {
        tokio::time::sleep(pause).await;
        let job = first.embedded_peer().unwrap().job("launch").once_per(365 * DAY);
        runs.extend(job.due(date).run(async |_| Ok::<_, Error>(pause)).await.unwrap());
    }

    assert_eq!(runs, [DAY + SECOND]);
}
