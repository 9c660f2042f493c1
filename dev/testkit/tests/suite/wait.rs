//! Tests the waits and timeouts that count real time.

use std::time::{Duration, Instant};

use lockkeeper_testkit::lanes::{Runtime, panic_of};
use lockkeeper_testkit::real_time::{self, timeout};
use lockkeeper_testkit::{block_until, boot_time_ns, wait_until};

/// The panic message of a wait, run on a runtime whose clock is paused.
fn failure(wait: impl Future<Output = ()>) -> String {
    panic_of(|| Runtime::Paused.build().block_on(wait))
}

#[test(paused)]
async fn a_wait_uses_real_time_while_the_clock_is_paused() {
    let start = Instant::now();
    let virtual_start = tokio::time::Instant::now();

    let seen = wait_until("some time", Duration::from_secs(10), async || {
        let passed = start.elapsed();
        if passed >= Duration::from_millis(30) {
            Ok(passed)
        } else {
            Err(passed)
        }
    })
    .await;

    assert!(seen >= Duration::from_millis(30));
    assert_eq!(virtual_start.elapsed(), Duration::ZERO);
}

#[test]
fn a_timed_out_wait_reports_the_last_state() {
    let text = failure(async {
        wait_until("five apples", Duration::from_millis(20), async || {
            Err::<(), _>("3 apples")
        })
        .await;
    });

    for part in ["five apples", "3 apples", "20ms"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_blocking_wait_returns_the_state_or_reports_the_last_one() {
    let mut checks = 0;
    let third = || {
        checks += 1;
        if checks == 3 { Ok(checks) } else { Err(checks) }
    };
    assert_eq!(block_until("the third check", Duration::from_secs(30), third), 3);

    let text = panic_of(|| block_until("five apples", Duration::from_millis(20), || Err::<(), _>("3 apples")));
    assert_eq!(
        text,
        "timed out: waited 20ms for five apples: last seen Err(\"3 apples\")"
    );
}

#[test]
fn a_check_that_hangs_counts_against_the_timeout() {
    let text = failure(async {
        wait_until("an answer", Duration::from_millis(20), async || {
            std::future::pending::<bool>().await
        })
        .await;
    });

    assert!(text.contains("an answer"), "{text}");
    assert!(text.contains("did not end"), "{text}");
}

#[test(paused)]
async fn real_timeouts_hold_and_sleeps_end_in_order() {
    let start = Instant::now();
    let outcome = timeout(Duration::from_millis(20), std::future::pending::<()>()).await;
    assert!(outcome.is_err());
    assert!(start.elapsed() >= Duration::from_millis(20));

    // Both short sleeps end before a long one that began earlier.
    let sleep = |milliseconds| real_time::sleep(Duration::from_millis(milliseconds));
    let shorter = async { tokio::join!(sleep(60), sleep(5)) };
    tokio::select! {
        biased;
        () = sleep(10_000) => panic!("the longest sleep ended first"),
        _ = shorter => {}
    }
}

#[test]
fn the_boot_clock_runs_with_real_time() {
    let clock = Instant::now();
    let start_ns = boot_time_ns();

    std::thread::sleep(Duration::from_millis(5));
    let passed = clock.elapsed();
    let counted = boot_time_ns() - start_ns;

    // The boot clock has counted the 5 ms of the sleep. The upper bound is just generous.
    assert!(counted >= 5_000_000);
    assert!(Duration::from_nanos(counted) < passed + Duration::from_secs(5));
}
