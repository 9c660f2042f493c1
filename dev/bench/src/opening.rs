//! Measures how long a latch or a barrier takes to wake its waiters. This runs in Lockkeeper's worker process.

use std::time::{Duration, Instant};

use lockkeeper::Keeper;
use tokio::task::JoinSet;

use crate::figure::median;
use crate::load::{Load, Object};

/// An opening is delayed this long for each waiter, so that all have subscribed. The Java worker has the same number.
const ARRIVAL_TIME: Duration = Duration::from_millis(10);

/// Opens one object after another, and returns the numbers of the reply. Each wait counts as a pair.
pub(crate) async fn run(keepers: &[&Keeper], name: &str, length: Duration, load: Load) -> String {
    let start = Instant::now();
    let mut times_ns = Vec::new();
    let mut pairs_in_time = 0;
    loop {
        let name = format!("{name}:{}", times_ns.len());
        times_ns.push(wake_time(keepers, &name, load).await.as_secs_f64() * 1e9);
        if start.elapsed() >= length {
            break;
        }
        pairs_in_time += load.tasks;
    }

    let time_ns = median(times_ns).expect("there was an opening");
    format!("{pairs_in_time} {} {time_ns}", start.elapsed().as_nanos())
}

/// The time from the call that opens the object until the last waiter has returned.
async fn wake_time(keepers: &[&Keeper], name: &str, load: Load) -> Duration {
    let opener = keepers[0];
    if load.object == Object::Latch {
        opener.latch(name).try_set_count(1).await.expect("the server answers");
    }

    let mut waiters = JoinSet::new();
    for (_, &keeper) in (0..load.tasks).zip(keepers.iter().cycle()) {
        waiters.spawn(wait(keeper.clone(), name.to_owned(), load));
    }
    tokio::time::sleep(ARRIVAL_TIME * load.tasks).await;
    assert!(waiters.try_join_next().is_none(), "a waiter returned early");

    let opened = Instant::now();
    if load.object == Object::Latch {
        opener.latch(name).count_down().await.expect("the server answers");
    } else {
        wait(opener.clone(), name.to_owned(), load).await;
    }
    waiters.join_all().await;
    opened.elapsed()
}

async fn wait(keeper: Keeper, name: String, load: Load) {
    if load.object == Object::Latch {
        let _ = keeper.latch(name).wait().await.expect("the latch opens");
    } else {
        // The opener is the last participant.
        keeper
            .barrier(name, load.tasks + 1)
            .wait()
            .await
            .expect("the barrier opens");
    }
}
