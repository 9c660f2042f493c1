//! Every kind of hold on PostgreSQL, while servers crash, freeze and fail over, and workers are killed and frozen.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::{PgBouncer, PostgresServer, Process, Replication, boot_time_ns};
use tokio::time::sleep;

use super::checker::Promise;
use super::driver::Run;
use super::processes::{start_worker, stop_workers};
use super::session::{SESSION_TIMEOUT, all_names_become_free, jobs};
use crate::fixture::LONG_TIMEOUT;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// It loses the latest releases.
    CrashServer,
    FreezeServer,
    KillWorker,
    /// For longer than its session lasts.
    FreezeWorker,
}

/// Callers in this process, and two worker processes that compete with them.
struct Clients {
    keepers: Vec<Keeper>,
    workers: Vec<(String, Process)>,
    worker_url: String,
}

impl Clients {
    async fn start(run: &mut Run, urls: &[String]) -> Self {
        let complete = |url| format!("{url}?connect-timeout=10s");
        let keepers = Vec::from_iter(urls.iter().map(|url| Keeper::connect_lazy(&complete(url)).unwrap()));
        keepers.iter().for_each(|keeper| run.add(keeper, 1));
        let worker_url = complete(&urls[0]);
        let mut workers = Vec::new();
        for _ in 0..2 {
            workers.push(start_worker(run, &worker_url, "redisson").await);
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
                let (name, mut process) = self.workers.remove(0);
                process.kill().unwrap();
                run.killed.push((name, boot_time_ns()));
                self.workers.push(start_worker(run, &self.worker_url, "redisson").await);
            }
            Fault::FreezeWorker => {
                self.workers[0].1.freeze();
                sleep(SESSION_TIMEOUT.mul_f64(1.25)).await;
                self.workers[0].1.thaw();
            }
        }
        run.is_served(1).await;
    }

    async fn check(mut self, run: Run) {
        stop_workers(&mut self.workers).await;
        run.check(Promise::Exclusion).await;
        all_names_become_free(&self.keepers[0]).await;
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
    let one = primary.address();
    let two = standby.address();
    let mut run = Run::new(jobs(), LONG_TIMEOUT);
    let urls = [&[one, two][..], &[two, one], &[one]].map(PostgresServer::url_of);
    let mut clients = Clients::start(&mut run, &urls).await;
    let faults = [Fault::KillWorker, Fault::CrashServer, Fault::FreezeWorker];
    let inject = async |run: &mut Run, fault| clients.inject(run, &primary, fault).await;
    run.repeat(&faults, Duration::ZERO, inject).await;

    standby.upstream().hold();
    run.sleep_up_to(SESSION_TIMEOUT / 2).await;
    standby.promote().await;
    run.is_served(2).await;
    // Its last keeper would otherwise wait for ever.
    primary.kill();
    clients.check(run).await;
}
