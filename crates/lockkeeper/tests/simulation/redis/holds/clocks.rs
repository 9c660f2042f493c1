//! Only the holder's boot clock and the server's clock matter. The client's wall clock never does.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, LossReason, Refusal, Unlocked};
use tokio::time::{Instant, sleep};

use crate::fixture::{
    Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, SteeredClock, assert_lost_after, locking, ms, renewals, secs, spawn,
    succeeding, timed, within_an_hour,
};

fn steered(redis: &SimulatedRedis, clock: &SteeredClock) -> Client {
    redis.client_from(Keeper::builder().clock(clock.clone()))
}

#[test(paused, model = LAYOUTS)]
async fn a_machine_that_slept_has_lost_its_holds(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let clock = SteeredClock::running();
    let client = steered(&redis, &clock);
    let renewed = client.mutex("renewed").lock().await.unwrap();
    let fixed = client.mutex("fixed").lease(Lease::fixed(secs(600)));
    let fixed = fixed.lock().await.unwrap();

    let running = client.mutex("running");
    let work = spawn(async move { running.run(|_| succeeding(std::future::pending::<()>())).await });
    let lost = [spawn(renewed.lost()), spawn(fixed.lost())];
    sleep(ms(100)).await;

    // Simulate a suspend: the boot clock advances an hour, but the monotonic clock and the timers do not.
    clock.put_forward(secs(3600));
    let woken = Instant::now();

    for guard in [&renewed, &fixed] {
        assert_eq!(guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
        assert_eq!(guard.remaining(), Duration::ZERO);
    }

    for lost in lost {
        assert_eq!(within_an_hour(lost).await.unwrap(), LossReason::DeadlinePassed);
    }
    assert_eq!(
        woken.elapsed(),
        Duration::ZERO,
        "reading a guard's state reports its loss at once"
    );

    // Nothing reads the state of the running work's hold. Its loss is found by the keeper's next clock check.
    assert_lost!(within_an_hour(work).await.unwrap(), LossReason::DeadlinePassed);
    assert_eq!(woken.elapsed(), ms(900) - ROUND_TRIP, "the clock is read once a second");

    assert_lost!(renewed.unlock().await, LossReason::DeadlinePassed);
    drop(fixed);
    redis.assert_nothing_left().await;
}

#[test(paused, model = LAYOUTS)]
async fn a_restored_machine_learns_that_its_hold_expired(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let clock = SteeredClock::running();
    let mutex = steered(&redis, &clock).mutex("restored");
    let guard = mutex.lease(Lease::renewed(ms(900))).lock().await.unwrap();

    // Simulate a VM snapshot: the client's clock stops while the server's continues.
    clock.stop();
    let next = within_an_hour(redis.client().mutex("restored").lock()).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held, "only the token protects here");
    assert!(next.token() > guard.token());

    // The first renewal, after a third of the lease, finds the loss.
    clock.go_on();
    assert_lost_after(guard.lost(), ms(300), LossReason::GoneOnServer).await;
    assert_lost!(guard.unlock().await, LossReason::GoneOnServer);

    sleep(ROUND_TRIP).await;
    assert_eq!(next.state(), HoldState::Held, "the other's hold is left alone");
    assert_eq!(next.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(paused, model = LAYOUTS)]
async fn a_slow_clock_stays_inside_the_servers_interval(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    // Any latency would only make the key outlast the deadline by more.
    redis.network.set_latency(Duration::ZERO);

    // These clocks are 2% and 1% slow. The drift allowance alone covers 1%, and the default margin covers more.
    for (pace, margin) in [(980_000, None), (990_000, Some(Duration::ZERO))] {
        let client = steered(&redis, &SteeredClock::with_pace(pace));
        for lease in [ms(100), secs(1), secs(9)] {
            let mut mutex = client.mutex("drift").lease(Lease::fixed(lease));
            if let Some(margin) = margin {
                mutex = mutex.margin(margin);
            }
            let guard = mutex.lock().await.unwrap();

            sleep(lease - ms(1)).await;
            assert_eq!(redis.server().ttl("drift"), Some(ms(1)));
            let lost = HoldState::Lost(LossReason::DeadlinePassed);
            assert_eq!(guard.state(), lost, "{lease:?} at {pace}");
            sleep(ms(1)).await;
        }
    }
}

/// From lukas-krecan/ShedLock#231.
#[test(paused, model = LAYOUTS)]
async fn clocks_of_clients_may_differ_by_hours(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let late = SteeredClock::running();
    late.put_forward(secs(180));
    let first = redis.client().mutex("hours").lease(Lease::renewed(secs(120)));
    let guard = first.lock().await.unwrap();
    let second = steered(&redis, &late).mutex("hours");

    for hours in [0, 1, 24] {
        late.put_forward(secs(hours * 3600));
        assert_matches!(second.try_lock().await, Err(Error::Busy { .. }));
        let (timed_out, took) = timed(second.clone().max_wait(ms(50)).lock()).await;
        assert_matches!(timed_out, Err(Error::TimedOut { .. }));
        assert_eq!(took, ms(50));
    }

    assert_eq!(guard.state(), HoldState::Held);
    let waiting = locking(&second);
    sleep(ms(20)).await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let (next, _) = within_an_hour(waiting).await.unwrap().unwrap();
    assert_eq!(next.state(), HoldState::Held);
}

/// The retries and the loss end at the same deadline, but each has its own timer.
#[test(paused, model = LAYOUTS)]
async fn an_extension_whose_retries_notice_the_deadline_first_reports_the_loss(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let clock = SteeredClock::running();
    let client = steered(&redis, &clock);
    let guard = client.mutex("a").lease(Lease::fixed(secs(30))).lock().await.unwrap();
    client.link.on(renewals("a")).refuse(Refusal::NotReady);

    let suspend = async {
        sleep(ms(30)).await;
        clock.put_forward(secs(30));
    };
    let (extended, ()) = tokio::join!(biased; guard.extend(secs(60)), suspend);

    assert_lost!(extended, LossReason::DeadlinePassed);
}
