//! Tests `run --once-per` on every store. Several replicas call one job while the events of a deployment disturb them.
//!
//! Each test checks the log of the job's command. A run adds "start", and "end" unless it is cut short.
//!
//! `LOCKKEEPER_ROUNDS` repeats each event, and `LOCKKEEPER_REPLICAS` sets the size of the crowd.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use lockkeeper_testkit::{Need, PgBouncer, RedisServer, delayed, needs, run_length, wait_until};
use tempfile::TempDir;
use tokio::time::sleep;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Backend {
    Redis,
    Etcd,
    ZooKeeper,
    Postgres,
    Pooler,
}

const BACKENDS: [Backend; 5] = {
    use Backend::*;
    [Redis, Etcd, ZooKeeper, Postgres, Pooler]
};

/// A period that no test is likely to cross.
const ONCE: &str = "--once-per 400d";

/// How long a call may take. It covers a session of ZooKeeper, and a store that needs a second for each reply.
const CALL_TIMEOUT: Duration = Duration::from_mins(2);

/// A server, with names that no other test uses.
struct Deployment {
    url: String,
    address: SocketAddr,
    _redis: Option<RedisServer>,
}

impl Backend {
    fn is_available(self) -> bool {
        match self {
            Self::Redis => true,
            Self::Etcd => Store::Etcd.is_available(),
            Self::ZooKeeper => Store::ZooKeeper.is_available(),
            Self::Postgres => Need::Postgres.is_available(),
            Self::Pooler => Need::PgBouncer.is_available(),
        }
    }

    async fn deploy(self) -> Deployment {
        let consensus = async |store| {
            let servers = Ensemble::shared(store).await;
            (servers.fresh_url(), servers.address(0))
        };

        let mut redis = None;
        let (url, address) = match self {
            Self::Redis => {
                let server = redis.insert(RedisServer::start());
                (server.url(), server.address())
            }
            Self::Etcd => consensus(Store::Etcd).await,
            Self::ZooKeeper => consensus(Store::ZooKeeper).await,
            Self::Postgres => {
                let server = PostgresServer::shared().await;
                (server.fresh_url(), server.address())
            }
            Self::Pooler => {
                let pooler = PgBouncer::shared().await;
                (pooler.fresh_url(), pooler.address())
            }
        };

        Deployment {
            url,
            address,
            _redis: redis,
        }
    }
}

impl Deployment {
    fn url_through(&self, relay: SocketAddr) -> String {
        self.url.replace(&self.address.to_string(), &relay.to_string())
    }
}

/// One job, whose command logs its start, waits until the test lets it finish, and logs its end.
struct Job {
    url: String,
    folder: TempDir,
}

impl Job {
    fn new(url: &str) -> Self {
        let url = url.to_owned();
        let folder = tempfile::tempdir().unwrap();
        Self { url, folder }
    }

    /// A job whose command does not wait.
    fn quick(url: &str) -> Self {
        let job = Self::new(url);
        job.let_finish();
        job
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts one replica. The job is named after the path of its folder, so no other job shares its lock or its mark.
    fn call(&self, options: &str) -> Process {
        let mut command = lockkeeper(&self.url);
        let errors = File::options().create(true).append(true).open(self.file("errors"));
        command.current_dir(&self.folder).stderr(errors.unwrap());

        let job_name = self.folder.path();
        command.arg("run").args(options.split(' ')).arg(job_name);
        let script = "echo start >>log; while [ ! -e go ]; do sleep 0.02; done; echo end >>log";
        command.args(["--", "sh", "-c", script]);
        Process::from_command(command).unwrap()
    }

    /// Calls the job, and waits until its command has started.
    async fn call_and_wait_for_start(&self, options: &str) -> Process {
        let process = self.call(options);
        wait_until("the start", CALL_TIMEOUT, async || self.log() == "start").await;
        process
    }

    fn let_finish(&self) {
        fs::write(self.file("go"), "").unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap_or_default()
    }

    fn log(&self) -> String {
        self.read("log").trim().replace('\n', " ")
    }

    /// Checks that all these calls exit with 0, and that the command has logged this.
    async fn assert_done(&self, calls: impl IntoIterator<Item = Process>, log: &str) {
        for mut call in calls {
            let status = call.wait(CALL_TIMEOUT).await.unwrap();
            assert!(status.success(), "{status}: {}", self.read("errors"));
        }
        assert_eq!(self.log(), log, "{}", self.read("errors"));
    }
}

/// Runs the rounds of one event, up to ten at a time.
async fn in_rounds(backend: Backend, round: impl AsyncFn(&Deployment)) {
    needs!(backend);
    let deployment = backend.deploy().await;
    let all_rounds: Vec<_> = (0..run_length("LOCKKEEPER_ROUNDS", 1)).collect();
    for rounds in all_rounds.chunks(10) {
        join_all(rounds.iter().map(|_| round(&deployment))).await;
    }
}

#[test(multi_thread, stores = BACKENDS)]
async fn another_replica_finishes_the_job_after_sigterm_and_a_late_one_skips(backend: Backend) {
    in_rounds(backend, async |deployment| {
        let job = Job::new(&deployment.url);
        let stopped = job.call_and_wait_for_start(ONCE).await;
        let others = [job.call(ONCE), job.call(ONCE)];

        stopped.terminate();
        assert_eq!(wait_for_exit_code(stopped).await, Some(exit::BY_SIGTERM));
        job.let_finish();

        job.assert_done(others, "start start end").await;
        job.assert_done([job.call(ONCE)], "start start end").await;
        assert_eq!(job.read("errors"), "");
    })
    .await;
}

#[test(multi_thread, long = BACKENDS)]
async fn another_replica_finishes_the_job_after_a_kill(backend: Backend) {
    in_rounds(backend, async |deployment| {
        let job = Job::new(&deployment.url);
        let mut killed = job.call_and_wait_for_start(&format!("{ONCE} --lease 8s")).await;
        let others = [job.call(ONCE), job.call(ONCE)];

        killed.kill().unwrap();
        wait_until("the next run", CALL_TIMEOUT, async || job.log() == "start start").await;

        job.let_finish();
        job.assert_done(others, "start start end").await;
    })
    .await;
}

/// The stopped replica may have a request in flight, which the server grants after the outage.
#[test(multi_thread, long = BACKENDS)]
async fn the_job_gets_done_if_a_replica_is_stopped_during_an_outage(backend: Backend) {
    in_rounds(backend, async |deployment| {
        let relay = Relay::start(deployment.address);
        let job = Job::new(&deployment.url_through(relay.address()));
        let [stopped, others @ ..] = [(); 3].map(|()| job.call(ONCE));

        // An outage of four seconds begins at a random point of the calls. One replica is stopped halfway through.
        sleep(Duration::from_millis(fastrand::u64(..100))).await;
        relay.hold();
        sleep(Duration::from_secs(2)).await;
        stopped.terminate();
        sleep(Duration::from_secs(2)).await;
        relay.release();

        wait_for_exit_code(stopped).await;
        job.let_finish();

        for mut call in others {
            let status = call.wait(CALL_TIMEOUT).await.unwrap();
            assert!(status.success(), "{}", job.read("errors"));
        }

        // The stopped replica may have started the command before the outage.
        assert!(["start end", "start start end"].contains(&&*job.log()), "{}", job.log());
    })
    .await;
}

#[test(multi_thread, long = BACKENDS)]
async fn the_job_gets_done_if_each_reply_takes_a_second(backend: Backend) {
    in_rounds(backend, async |deployment| {
        // On PostgreSQL, this first run creates the schema while the connection is still fast.
        assert_exit(0, &deployment.url, "run first -- true");

        let job = Job::quick(&deployment.url_through(delayed(deployment.address, Duration::from_secs(1))));
        job.assert_done([(); 3].map(|()| job.call(ONCE)), "start end").await;
    })
    .await;
}

/// With `--at-most-once`, the mark that records the run is written before the command starts. If that write outlasted
/// the lock, the mark would be stored although nobody had started the job.
#[test(multi_thread, long = BACKENDS)]
async fn at_most_once_starts_on_a_slow_server_that_has_an_earlier_mark(backend: Backend) {
    in_rounds(backend, async |deployment| {
        // This run leaves a mark at the start of the current period of 400 days.
        let mut job = Job::quick(&deployment.url);
        job.assert_done([job.call(ONCE)], "start end").await;

        // The current minute began later than that, so with a period of a minute the job is due again. Each request now
        // takes a second, so the lease has room for fewer than ten of them.
        job.url = deployment.url_through(delayed(deployment.address, Duration::from_secs(1)));
        let call = job.call("--once-per 1m --at-most-once --lease 10s");
        job.assert_done([call], "start end start end").await;
    })
    .await;
}

/// The milliseconds until the start of a period: the first start that is more than half a period away.
fn ms_until_a_later_period(period_ms: u64) -> u64 {
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let until_next_ms = period_ms - now_ms % period_ms;
    if until_next_ms > period_ms / 2 {
        until_next_ms
    } else {
        until_next_ms + period_ms
    }
}

/// A timer starts three replicas at the beginning of a period, three times over. The job must run each time.
#[test(multi_thread, long = BACKENDS)]
async fn a_schedule_with_exactly_the_period_misses_no_run(backend: Backend) {
    const PERIOD_MS: u64 = 3_000;
    in_rounds(backend, async |deployment| {
        let job = Job::quick(&deployment.url);
        for runs in 1..=3 {
            // The timer fires up to 100 ms early. A call counts for the next period if it is early by at most a tenth.
            let pause_ms = ms_until_a_later_period(PERIOD_MS) - fastrand::u64(..100);
            sleep(Duration::from_millis(pause_ms)).await;

            let calls = [(); 3].map(|()| job.call("--once-per 3s --wait 1m"));
            job.assert_done(calls, &["start end"].repeat(runs).join(" ")).await;
        }
    })
    .await;
}

#[test(multi_thread, long = BACKENDS)]
async fn a_run_that_outlasts_its_period_excludes_the_next(backend: Backend) {
    in_rounds(backend, async |deployment| {
        let job = Job::new(&deployment.url);
        let slow = job.call_and_wait_for_start("--once-per 1s").await;

        // Without `--wait`, a call waits for one period and then gives up.
        assert_eq!(
            wait_for_exit_code(job.call("--once-per 1s")).await,
            Some(exit::NOT_ACQUIRED)
        );
        assert_contains(&job.read("errors"), "held by");

        // That has taken a second, so this call belongs to a later period than the slow run.
        let next = job.call("--once-per 1s --wait 1m");
        job.let_finish();
        job.assert_done([slow, next], "start end start end").await;
    })
    .await;
}

#[test(multi_thread, long = BACKENDS)]
async fn a_crowd_of_replicas_runs_the_job_once(backend: Backend) {
    in_rounds(backend, async |deployment| {
        let job = Job::new(&deployment.url);
        let calls: Vec<_> = (0..run_length("LOCKKEEPER_REPLICAS", 20))
            .map(|_| job.call(ONCE))
            .collect();
        wait_until("the start", CALL_TIMEOUT, async || job.log() == "start").await;

        job.let_finish();
        job.assert_done(calls, "start end").await;
        assert_eq!(job.read("errors"), "");
    })
    .await;
}
