//! A holder is frozen past its lease and then resumes its work.

use std::time::Duration;

use lockkeeper::{HoldState, Layout, Lease};
use lockkeeper_testkit::register::RegisterServer;

use crate::fixture::worker::Worker;
use crate::fixture::{ProxiedRedis, ms, soon};

/// From swarthy/redis-semaphore#24.
#[test(multi_thread, timed = [Layout::Redisson], long = [Layout::Plain])]
async fn a_frozen_holder_finds_its_hold_lost_and_its_write_refused(layout: Layout) {
    let redis = ProxiedRedis::new(layout);

    // The register stands for a resource that refuses a write with an older token.
    let register = RegisterServer::start();
    let address = register.address();
    let lease = ms(800);
    let mutex = redis
        .mutex(&redis.direct().await, "frozen")
        .lease(Lease::renewed(Duration::from_secs(30)));
    let mut worker = Worker::start(&redis.server().url(), layout);

    for round in 1..=3 {
        let held = worker.ask(&format!("lock frozen {}", lease.as_millis())).await;
        let token: u64 = held.split(' ').next().unwrap().parse().unwrap();
        assert_eq!(worker.ask(&format!("write {address} {round}")).await, "Ok(())");

        worker.0.freeze();
        // Send the commands while it is frozen, so that it checks its state first on resuming.
        worker.send("state");
        worker.send(&format!("write {address} -1"));
        worker.send("lost");
        worker.send("unlock");

        let next = soon("the next holder", mutex.lock()).await.unwrap();
        tokio::time::sleep(lease).await;
        assert!(next.token().get() > token);
        register
            .register()
            .write_guarded(next.token().get(), round)
            .expect("the present holder's write");

        // The worker answers its four commands in order. "state" reports `Lost(reason)`.
        worker.0.thaw();
        let state = worker.answer().await;
        let reason = &state["Lost(".len()..state.len() - 1];
        // The worker may have been frozen with a renewal in flight.
        assert!(
            reason == "DeadlinePassed" || reason.starts_with("RenewalFailed"),
            "{state}"
        );

        let answer_to_write = worker.answer().await;
        assert!(answer_to_write.contains("Stale"), "a late write is refused");
        let answer_to_lost = worker.answer().await;
        assert_eq!(answer_to_lost, reason);
        let answer_to_unlock = worker.answer().await;
        let unlocked = format!(r#"Err(Lost {{ name: "frozen", reason: {reason} }})"#);
        assert_eq!(answer_to_unlock, unlocked);

        assert_eq!(next.state(), HoldState::Held, "its late unlock changes nothing");
        assert_eq!(redis.holder("frozen").await.as_deref(), Some(next.owner()));
        assert_eq!(register.register().read().value, round);
        assert_eq!(register.register().tally().refused_stale, u64::try_from(round).unwrap());
        next.unlock().await.unwrap();
    }
}
