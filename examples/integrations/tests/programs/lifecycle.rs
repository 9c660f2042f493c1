//! Three processes on each store, whose work fails, panics, or is running when SIGTERM arrives.
//!
//! The processes run `replica.rs` and share one log. `Trial::run` says what must hold for each kind of work.

use std::time::{Duration, SystemTime};

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::lanes::worker;
use lockkeeper_testkit::{Process, run_length, wait_until};
use tempfile::TempDir;

use crate::log::Log;
use crate::on_each_store;
use crate::replica::{MARGIN, PERIOD, Work, job};

const TIMEOUT: Duration = Duration::from_secs(20);

/// One kind of work, on one store and under a lock name of its own.
struct Trial<'a> {
    url: &'a str,
    observer: &'a Keeper,
    name: String,
    work: Work,
    log: Log,
    /// Holds the gate: a file whose creation lets the replicas' work finish.
    folder: TempDir,
}

impl Trial<'_> {
    fn start(&self) -> Process {
        let mut command = worker("replica::main");
        command.env("LOCKKEEPER_URL", self.url).env("NAME", &self.name);
        command.env("WORK", format!("{:?}", self.work));
        command.env("GATE", self.folder.path().join("gate"));
        command.env("RUST_BACKTRACE", "0").stderr(self.log.writer());
        Process::from_command(command).unwrap()
    }

    /// Waits until `count` lines of the log contain `text`.
    async fn wait_for_log(&self, count: usize, text: &str) {
        let what = format!("{count} times {text:?} on {}", self.url);
        wait_until(&what, TIMEOUT, async || {
            let log = self.log.read();
            if log.matches(text).count() >= count {
                Ok(())
            } else {
                Err(log)
            }
        })
        .await;
    }

    /// The events `start PID` and `finish PID` in the log, in order.
    fn starts_and_finishes(&self) -> Vec<String> {
        let log = self.log.read();
        let events = log.lines().filter_map(|line| Some(line.split_once("event: ")?.1));
        let of_work = events.filter(|event| event.starts_with("start") || event.starts_with("finish"));
        of_work.map(str::to_owned).collect()
    }

    fn open_gate(&self) {
        std::fs::write(self.folder.path().join("gate"), "").unwrap();
    }

    async fn assert_exits_cleanly(&self, mut replica: Process) {
        assert!(replica.wait(TIMEOUT).await.unwrap().success(), "{}", self.log.read());
    }

    /// Asserts that each replica still runs, and that it exits cleanly on SIGTERM.
    async fn stop(&self, replicas: Vec<Process>) {
        for replica in replicas {
            assert!(replica.is_running(), "{}", self.log.read());
            replica.terminate();
            self.assert_exits_cleanly(replica).await;
        }
    }

    async fn start_three(&self) -> Vec<Process> {
        let replicas = vec![self.start(), self.start(), self.start()];
        self.wait_for_log(3, "event: ready").await;
        replicas
    }

    /// Records a run for the previous period, so that a new replica runs the job at once. Returns the time now due.
    async fn make_job_due(&self) -> SystemTime {
        let previous = job(self.observer, &self.name).due(SystemTime::now() - PERIOD);
        previous.run(async |_| Ok::<_, Error>(())).await.unwrap();
        self.mark().await.unwrap() + PERIOD
    }

    /// The job's mark on the server: the due time of its last completed run.
    async fn mark(&self) -> Option<SystemTime> {
        self.observer.inspect(&self.name).await.unwrap().mark
    }

    /// Each term ends with `message` in the log. A fourth term shows that one of the three has campaigned again.
    async fn assert_leaders_go_on(&self, message: &str) {
        let replicas = self.start_three().await;
        self.wait_for_log(4, message).await;
        self.stop(replicas).await;
    }

    /// A replica tries the due job, logs its panic and stays alive. After the first pause, another one does the same.
    async fn assert_replicas_survive_a_panic(&self) {
        self.make_job_due().await;
        let replicas = self.start_three().await;
        self.wait_for_log(2, "it panicked: the report is empty").await;

        let starts = self.starts_and_finishes();
        assert!(matches!(&*starts, [first, second] if first != second), "{starts:?}");
        self.stop(replicas).await;
    }

    /// Sends SIGTERM to the replica that works, and lets its work finish `time_left` later.
    ///
    /// No other replica may start the work before then.
    async fn assert_work_finishes_alone(&self, time_left: Duration) {
        let mut replicas = self.start_three().await;
        self.wait_for_log(1, "event: start").await;

        let start = self.starts_and_finishes().remove(0);
        let has_started = |replica: &Process| start == format!("start {}", replica.pid());
        let working = replicas.remove(replicas.iter().position(has_started).unwrap());
        let expected = [start, format!("finish {}", working.pid())];

        working.terminate();
        self.wait_for_log(1, "event: closing").await;
        tokio::time::sleep(time_left).await;
        self.open_gate();

        self.assert_exits_cleanly(working).await;
        self.stop(replicas).await;
        assert!(self.starts_and_finishes().starts_with(&expected), "{}", self.log.read());
    }

    /// The job runs through a shutdown, with one start and one finish in all, and its run is marked as completed.
    async fn assert_job_completes_once(&self, time_left: Duration) {
        let due = self.make_job_due().await;
        self.assert_work_finishes_alone(time_left).await;
        assert_eq!(self.starts_and_finishes().len(), 2, "{}", self.log.read());
        assert_eq!(self.mark().await, Some(due));
    }

    async fn run(self) {
        match self.work {
            Work::FailingLeader => self.assert_leaders_go_on("the query has failed").await,
            Work::ReturningLeader => self.assert_leaders_go_on("work has returned").await,
            Work::PanickingJob => self.assert_replicas_survive_a_panic().await,
            Work::AbandonedCarry => self.assert_work_finishes_alone(2 * MARGIN).await,
            Work::BlockingJob | Work::AtMostOnceJob => self.assert_job_completes_once(2 * MARGIN).await,
            Work::JobWithinMargin => self.assert_job_completes_once(MARGIN / 3).await,
        }
    }
}

/// `LOCKKEEPER_ROUNDS` sets the number of trials on each store.
#[test(timed = Work::ALL)]
async fn a_failure_stays_in_the_work_and_a_shutdown_lets_it_finish(work: Work) {
    on_each_store(async |url, _server| {
        let observer = Keeper::connect_lazy(&url).unwrap();

        for round in 0..run_length("LOCKKEEPER_ROUNDS", 1) {
            let trial = Trial {
                url: &url,
                observer: &observer,
                name: format!("lock:{round}"),
                work,
                log: Log::new(),
                folder: TempDir::new().unwrap(),
            };
            trial.run().await;
        }
    })
    .await;
}
