//! Only the holder's boot clock and the server's clock matter. The client's wall clock never does.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, LossReason, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::{Bed, LAYOUTS, SOON, ms, soon, spawn};

async fn steered(bed: &Bed, clock: &SteeredClock) -> Keeper {
    let builder = Keeper::builder().clock(clock.clone());
    builder.connect(&bed.server().url()).await.unwrap()
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_machine_that_slept_has_lost_its_holds(layout: Layout) {
    let bed = Bed::new(layout);
    let clock = SteeredClock::running();
    let keeper = steered(&bed, &clock).await;
    let renewed = bed.mutex(&keeper, "renewed").lock().await.unwrap();
    let fixed = bed
        .mutex(&keeper, "fixed")
        .lease(Lease::fixed(Duration::from_secs(600)))
        .lock()
        .await
        .unwrap();
    let running = bed.mutex(&keeper, "running");
    let (started, is_started) = tokio::sync::oneshot::channel();
    let work = spawn(async move {
        let ran = running.run(|_| async move {
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        ran.await
    });
    soon("the work", is_started).await.unwrap();
    let lost = [spawn(renewed.lost()), spawn(fixed.lost())];
    tokio::task::yield_now().await;

    // Simulate a suspend: the boot clock advances an hour, but the monotonic clock and the timers do not.
    clock.put_forward(Duration::from_secs(3600));
    let woken = Instant::now();
    for guard in [&renewed, &fixed] {
        assert_eq!(guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
        assert_eq!(guard.remaining(), Duration::ZERO);
    }
    for lost in lost {
        assert_eq!(soon("the loss", lost).await.unwrap(), LossReason::DeadlinePassed);
    }
    let ran = soon("the end of the work", work).await.unwrap();
    assert_eq!(ran, Err(Error::Lost(LossReason::DeadlinePassed)));
    assert!(
        woken.elapsed() < Duration::from_secs(4),
        "reported after {:?}",
        woken.elapsed()
    );
    assert_eq!(renewed.unlock().await, Err(Error::Lost(LossReason::DeadlinePassed)));
    drop(fixed);
    bed.nothing_left().await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_restored_machine_learns_that_its_hold_expired(layout: Layout) {
    let bed = Bed::new(layout);
    let clock = SteeredClock::running();
    let keeper = steered(&bed, &clock).await;
    let other = bed.mutex(&bed.direct().await, "restored");
    let mutex = bed.mutex(&keeper, "restored").lease(Lease::renewed(ms(900)));
    let guard = mutex.lock().await.unwrap();
    // Simulate a VM snapshot: the client's clock stops while the server's continues.
    clock.stop();
    let next = soon("the next holder", other.lock()).await.unwrap();
    assert_eq!(
        guard.state(),
        HoldState::Held,
        "no clock can tell: only the token protects here"
    );
    assert!(next.token() > guard.token());
    clock.go_on();
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    assert_eq!(next.state(), HoldState::Held, "the other's hold is left alone");
    assert_eq!(next.unlock().await, Ok(Unlocked::Freed));
}

/// When the key expires on the server, in microseconds of the machine's time.
async fn expires_at(bed: &Bed, key: &str) -> u64 {
    let script = "local t = redis.call('TIME') \
                  return t[1] * 1000000 + math.floor(t[2] / 1000) * 1000 + redis.call('PTTL', KEYS[1]) * 1000";
    bed.server().query(cmd("EVAL").arg(script).arg(1).arg(key)).await
}

fn wall_clock() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(now.as_micros()).unwrap()
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_slow_clock_stays_inside_the_servers_interval(layout: Layout) {
    let bed = Bed::new(layout);
    // The drift allowance covers a 1 % difference in clock rate. The margin covers more.
    for (pace, margin) in [(980_000_u64, None), (990_000, Some(Duration::ZERO))] {
        let clock = SteeredClock::with_pace(pace);
        let keeper = steered(&bed, &clock).await;
        for lease in [ms(100), ms(1000), ms(9000)] {
            let name = format!("drift:{pace}:{}", lease.as_millis());
            let mut mutex = bed.mutex(&keeper, &name).lease(Lease::fixed(lease));
            if let Some(margin) = margin {
                mutex = mutex.margin(margin);
            }
            let guard = mutex.lock().await.unwrap();
            // Each sample is an upper bound of the holder's deadline.
            let valid_until = (0..50)
                .map(|_| {
                    let remaining = u64::try_from(guard.remaining().as_micros()).unwrap();
                    assert!(remaining > 0, "sampled too late");
                    wall_clock() + remaining * 1_000_000 / pace
                })
                .min()
                .unwrap();
            let expires = expires_at(&bed, &name).await;
            assert!(
                valid_until <= expires,
                "valid for {} us too long with a lease of {lease:?} at {pace}",
                valid_until - expires
            );
            drop(guard);
        }
    }
}

/// From lukas-krecan/ShedLock#231.
#[test(multi_thread, wire = LAYOUTS)]
async fn clocks_of_clients_may_differ_by_hours(layout: Layout) {
    let bed = Bed::new(layout);
    let (early, late) = (SteeredClock::running(), SteeredClock::running());
    late.put_forward(Duration::from_secs(180));
    let (first, second) = (steered(&bed, &early).await, steered(&bed, &late).await);
    let lease = Lease::renewed(Duration::from_secs(120));
    let guard = bed.mutex(&first, "hours").lease(lease).lock().await.unwrap();
    let second = bed.mutex(&second, "hours");
    for hours in [0, 1, 24] {
        late.put_forward(Duration::from_secs(hours * 3600));
        assert!(matches!(second.try_lock().await, Err(Error::Busy { .. })));
        let refused = second.clone().wait(ms(100)).lock().await;
        assert!(matches!(refused, Err(Error::TimedOut { .. })), "{refused:?}");
    }
    assert_eq!(guard.state(), HoldState::Held);
    let waiting = spawn(async move { second.lock().await });
    wait_until("a subscriber", SOON, async || {
        !bed.server().pubsub_channels().await.is_empty()
    })
    .await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    let next = soon("the waiter", waiting).await.unwrap().unwrap();
    assert_eq!(next.state(), HoldState::Held);
}
