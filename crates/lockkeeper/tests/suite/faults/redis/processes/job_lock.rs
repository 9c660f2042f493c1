//! Job locks in processes that race and die.

use lockkeeper::Layout;
use lockkeeper_testkit::RedisServer;
use redis::cmd;

use crate::fixture::worker::Worker;
use crate::fixture::{Bed, LAYOUTS, Started};

const MINUTE_MS: i64 = 60_000;

#[test(multi_thread, wire = [Layout::Redisson], stores = [Layout::Plain])]
async fn processes_race_and_one_begins(layout: Layout) {
    let bed = Bed::new(layout);
    let mut workers: Vec<_> = (0..3).map(|_| Worker::start(&bed.server().url(), layout)).collect();
    let mut last = 0;
    for _ in 0..5 {
        // Each worker tries twice, and a run ends immediately.
        for worker in &mut workers {
            for _ in 0..2 {
                worker.send(&format!("begin job {0} {0}", 60 * MINUTE_MS));
            }
        }
        let mut tokens = Vec::new();
        for worker in &mut workers {
            let answers = [worker.answer().await, worker.answer().await];
            let begun = answers.iter().filter(|answer| *answer != "none");
            tokens.extend(begun.map(|token| token.parse::<u64>().unwrap()));
        }
        assert!(tokens.len() == 1 && tokens[0] > last, "tokens {tokens:?} after {last}");
        last = tokens[0];
        bed.ask::<()>(cmd("PEXPIRE").arg("job").arg(0)).await;
    }
}

#[test(multi_thread, stores = LAYOUTS)]
async fn a_killed_run_keeps_its_period(layout: Layout) {
    let bed = Bed::on(RedisServer::builder().own_clock().start(), layout);
    let mut worker = Worker::start(&bed.server().url(), layout);
    let (least, most) = (120 * MINUTE_MS, 60 * MINUTE_MS);
    assert_ne!(worker.ask(&format!("work job {least} {most}")).await, "none");
    worker.0.kill().unwrap();
    for (ahead, starts) in [(least - 10 * MINUTE_MS, false), (least + 1, true)] {
        bed.server().set_clock(ahead);
        let run = bed.cold().await.job_lock("job").layout(layout).try_start().await;
        assert_eq!(run.unwrap().is_started(), starts, "try_start after {ahead} ms");
    }
}
