//! Every kind of hold on PostgreSQL, while servers crash, freeze and fail over, and workers are killed and frozen.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::{PgBouncer, PostgresServer, Replication};
use tokio::time::sleep;

use super::checker::Promise;
use super::driver::Run;
use super::processes::{Worker, stop_workers};
use super::session::{SESSION_TIMEOUT, jobs, wait_until_all_names_are_free};
use crate::fixture::LONG_TIMEOUT;

/// The workers' jobs: ordinary mutexes in the default layout.
const WORKER_MIX: &str = "redisson";

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The server crashes with commits that it has not flushed, so it loses the latest releases.
    CrashServer,
    FreezeServer,
    KillWorker,
    /// For longer than its session lasts.
    FreezeWorker,
}

/// Callers in this process, and two worker processes that compete with them.
struct Clients {
    keepers: Vec<Keeper>,
    workers: Vec<Worker>,
    worker_url: String,
}

impl Clients {
    /// Starts a keeper for each of the `urls`. The workers use the first.
    async fn start(run: &mut Run, urls: &[String]) -> Self {
        let with_timeout = |url| format!("{url}?connect-timeout=10s");

        let keepers: Vec<_> = urls
            .iter()
            .map(|url| Keeper::connect_lazy(&with_timeout(url)).unwrap())
            .collect();
        for keeper in &keepers {
            run.add(keeper, 1);
        }

        let worker_url = with_timeout(&urls[0]);
        let mut workers = Vec::new();
        for _ in 0..2 {
            workers.push(Worker::start(run, &worker_url, WORKER_MIX).await);
        }

        Self {
            keepers,
            workers,
            worker_url,
        }
    }

    async fn inject(&mut self, run: &mut Run, server: &PostgresServer, fault: Fault) {
        match fault {
            Fault::CrashServer => {
                server.freeze_log_writer().await;
                run.sleep_up_to(SESSION_TIMEOUT / 8).await;
                server.restart().await;
            }
            Fault::FreezeServer => {
                server.freeze();
                run.sleep_up_to(SESSION_TIMEOUT.mul_f64(1.5)).await;
                server.thaw();
            }
            Fault::KillWorker => {
                self.workers.remove(0).kill(run);
                self.workers
                    .push(Worker::start(run, &self.worker_url, WORKER_MIX).await);
            }
            Fault::FreezeWorker => {
                self.workers[0].process.freeze();
                sleep(SESSION_TIMEOUT.mul_f64(1.25)).await;
                self.workers[0].process.thaw();
            }
        }

        run.wait_until_served(1).await;
    }

    async fn check(mut self, run: Run) {
        stop_workers(&mut self.workers).await;
        run.check(Promise::Exclusion).await;
        wait_until_all_names_are_free(&self.keepers[0]).await;
    }
}

#[test(long, multi_thread)]
async fn no_holds_overlap_when_the_server_behind_a_pooler_crashes() {
    let server = PostgresServer::start().await;
    let pooler = PgBouncer::start(&server, 8).await;

    let mut run = Run::new(jobs(), LONG_TIMEOUT);
    let mut clients = Clients::start(&mut run, &[server.url(), pooler.url(), pooler.url()]).await;

    let faults = [Fault::CrashServer, Fault::FreezeServer, Fault::CrashServer];
    let inject = async |run: &mut Run, fault| clients.inject(run, &server, fault).await;
    run.repeat(&faults, Duration::ZERO, inject).await;

    clients.check(run).await;
}

/// The deposed primary keeps running, and one keeper knows no other server.
#[test(long, multi_thread)]
async fn no_holds_overlap_in_a_failover_to_a_synchronous_standby() {
    let primary = PostgresServer::start().await;
    let standby = primary.start_standby(Replication::Synchronous).await;

    let primary_first = [primary.address(), standby.address()];
    let standby_first = [standby.address(), primary.address()];
    let only_primary = [primary.address()];
    let urls = [&primary_first[..], &standby_first, &only_primary].map(PostgresServer::url_of);

    let mut run = Run::new(jobs(), LONG_TIMEOUT);
    let mut clients = Clients::start(&mut run, &urls).await;

    let faults = [Fault::KillWorker, Fault::CrashServer, Fault::FreezeWorker];
    let inject = async |run: &mut Run, fault| clients.inject(run, &primary, fault).await;
    run.repeat(&faults, Duration::ZERO, inject).await;

    // The standby is cut off from the primary, and then promoted.
    standby.upstream().hold();
    run.sleep_up_to(SESSION_TIMEOUT / 2).await;
    standby.promote().await;
    run.wait_until_served(2).await;

    // The keeper that knows only the primary would otherwise wait for ever.
    primary.kill();
    clients.check(run).await;
}
