//! Job locks in processes that race and die.

use std::time::Instant;

use lockkeeper::Layout;
use lockkeeper_testkit::wait_until;

use crate::fixture::worker::Worker;
use crate::fixture::{Bed, LAYOUTS, SOON, ms};

#[test(multi_thread, wire = LAYOUTS)]
async fn processes_race_and_one_begins(layout: Layout) {
    let bed = Bed::new(layout);
    let mut workers: Vec<_> = (0..3).map(|_| Worker::start(&bed.server().url(), layout)).collect();
    let least = ms(400);
    let mut last: Option<(Instant, u64)> = None;
    let mut rounds = 0;
    // All workers try in a tight loop, and each run ends immediately.
    while rounds < 5 {
        let before = Instant::now();
        for worker in &mut workers {
            worker.send(&format!("begin job {} 60000", least.as_millis()));
        }
        let mut begun = Vec::new();
        for worker in &mut workers {
            match worker.answer().await.as_str() {
                "none" => {}
                token => begun.push(token.parse::<u64>().unwrap()),
            }
        }
        begun.sort_unstable();
        let Some(&token) = begun.last() else { continue };
        // A slow worker may ask a whole period after another one.
        let periods = u32::try_from(begun.len() - 1).unwrap();
        assert!(before.elapsed() >= least * periods, "{begun:?}");
        if let Some((began, previous)) = last {
            // The span from the previous request to this reply contains the starts of both runs.
            assert!(Instant::now() - began >= least, "{:?}", Instant::now() - began);
            assert!(begun[0] > previous);
        }
        last = Some((before, token));
        rounds += 1;
    }
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_killed_run_keeps_its_period(layout: Layout) {
    let bed = Bed::new(layout);
    let other = bed.direct().await;
    let mut worker = Worker::start(&bed.server().url(), layout);
    let (least, most) = (ms(3_000), ms(1_500));
    let before = Instant::now();
    let work = format!("work job {} {}", least.as_millis(), most.as_millis());
    assert_ne!(worker.ask(&work).await, "none");
    worker.0.kill().unwrap();
    let job = other.job_lock("job").layout(layout);
    wait_until("the end of the dead run's period", SOON, async || {
        job.try_start().await.unwrap().is_some()
    })
    .await;
    assert!(before.elapsed() >= least, "{:?}", before.elapsed());
}
