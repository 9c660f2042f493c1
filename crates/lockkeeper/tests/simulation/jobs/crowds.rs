//! Thousands of jobs in one keeper.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::fixture::{WallClock, duration_of};

/// The server needs seconds for the loops' start, and again when the jobs come due.
#[test(paused, model = STORES)]
async fn jobs_do_not_starve_the_other_locks_of_their_keeper(store: Store) {
    const JOBS: usize = 600;
    let fleet = Fleet::on(store);
    fleet.network.keep_log(false);
    fleet.network.set_service_time(ms(1));
    let clock = WallClock::at("2027-01-10 09:59:50");
    let [(_, keeper), (_, other)] = [(); 2].map(|()| fleet.process(Keeper::builder().clock(clock.clone())));

    let runs = Arc::new(AtomicUsize::new(0));
    for number in 0..JOBS {
        let runs = Arc::clone(&runs);
        spawn(hourly(&keeper, &format!("job:{number}")).repeat(async move |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Error>(())
        }));
    }

    for number in 0..200 {
        let time_of = |keeper: &Keeper, name: &str| {
            let mutex = keeper.mutex(format!("{name}:{number}"));
            duration_of(async move { mutex.lock().await.unwrap() })
        };
        let (own, others) = tokio::join!(time_of(&keeper, "own"), time_of(&other, "other"));
        assert!(own <= others + ms(200), "{own:?} instead of {others:?}");
        sleep(ms(100)).await;
    }
    assert_eq!(runs.load(Ordering::Relaxed), JOBS);
}

#[test(paused, model = STORES)]
async fn marks_that_wait_for_a_slot_get_the_margin_of_a_closing_keeper(store: Store) {
    let fleet = Fleet::on(store);
    let Replica { link, keeper, .. } = fleet.replica();
    link.on(mark_writes()).delay_replies(ms(100));
    let calls: Vec<_> = (0..100)
        .map(|number| working(&hourly(&keeper, &format!("job:{number}")), secs(5)))
        .collect();
    sleep(ms(5_080)).await;

    keeper.close_within(secs(2)).await;

    for call in calls {
        assert!(call.await.unwrap().unwrap());
    }
}
