//! `run` on a master whose replica confirms nothing.

use std::process::Output;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::one_replica::{Absence, Deployment, Servers, SilentReplica, TAG};
use lockkeeper_testkit::{delayed, wait_until};
use redis::cmd;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::sleep;

use super::fixture::{code, stderr};
use crate::{cli, exit};

/// This long after a replica has gone missing, the servers' own evidence excuses it.
const PAUSE_ENDS_WITHIN: Duration = Duration::from_secs(12);

/// Much shorter than the default lease, so that an expiry cannot stand in for a release.
const SOON: Duration = Duration::from_secs(10);

/// Each call is a new process, and meets the voters' pings in another phase.
const CALLS: usize = 6;

const ABSENCES: [Absence; 4] = [
    Absence::Silent,
    Absence::Synchronizing,
    Absence::Loading,
    Absence::Listening,
];

fn start_run(url: &str, wait: &'static str, name: String) -> JoinHandle<Output> {
    let url = url.to_owned();
    spawn_blocking(move || cli::run(&url, &["run", "--wait", wait, &name, "--", "true"]))
}

/// Runs a command under several free names, one after the other. Returns a line for each call that has failed.
async fn failures_of_runs(servers: &Servers, wait: &'static str, absence: Absence) -> Vec<String> {
    let mut failures = Vec::new();
    for number in 0..CALLS {
        let output = start_run(&servers.url(), wait, format!("{TAG}:{number}"))
            .await
            .unwrap();
        if !output.status.success() {
            failures.push(format!(
                "{absence:?}, call {number}, {}: {}",
                output.status,
                stderr(&output)
            ));
        }
    }
    failures
}

/// The option is about a busy lock, so it does not shorten the pause before a replica is excused.
#[test(multi_thread, long = [Deployment::Sentinel, Deployment::Cluster(3)])]
async fn a_wait_of_zero_gets_a_free_lock_without_the_replica(deployment: Deployment) {
    let scenario = async |absence: Absence| {
        let servers = Servers::start(deployment, SilentReplica::StaysListed).await;
        absence.begin(servers.master(), servers.replica()).await;
        failures_of_runs(&servers, "0", absence).await
    };

    let failures = join_all(ABSENCES.map(scenario)).await.concat();

    assert!(failures.is_empty(), "{failures:#?}");
}

#[test(long, multi_thread)]
async fn a_short_wait_gets_a_free_lock_long_after_the_replica_has_gone_missing() {
    let scenario = async |absence: Absence| {
        let servers = Servers::start(Deployment::Plain, SilentReplica::StaysListed).await;
        // A missing script would cost the first call a second `WAIT`.
        let loaded = Keeper::builder().load_scripts(&servers.url()).await.unwrap();
        assert!(loaded.iter().all(|server| server.result.is_ok()));
        absence.begin(servers.master(), servers.replica()).await;
        sleep(PAUSE_ENDS_WITHIN).await;
        failures_of_runs(&servers, "500ms", absence).await
    };

    let failures = join_all(ABSENCES.map(scenario)).await.concat();

    assert_in_time!(failures.is_empty(), "{failures:#?}");
}

/// The clean-up needs several round trips, because it must load its script.
#[test(long, multi_thread)]
async fn an_unconfirmed_grant_is_released_on_a_distant_master_without_the_script() {
    const NAME: &str = "job";
    let servers = Servers::start(Deployment::Plain, SilentReplica::StaysListed).await;
    let master = servers.master();
    let distant = format!("redis://{}", delayed(master.address(), Duration::from_millis(60)));
    let is_held = async || master.query::<bool>(cmd("EXISTS").arg(NAME)).await;

    // This loads only the script that acquires.
    let keeper = Keeper::connect(&master.url()).await.unwrap();
    let other = keeper.mutex("other").lease(Lease::fixed(SOON));
    other.lock().await.unwrap().leave_to_expire().unwrap();

    servers.replica().freeze();
    let run = start_run(&distant, "800ms", NAME.to_owned());
    wait_until("the grant", SOON, is_held).await;
    let output = run.await.unwrap();

    note!("{}", stderr(&output));
    assert_eq!(code(&output), exit::UNREACHABLE, "{output:?}");
    wait_until("the release", SOON, async || !is_held().await).await;
}
