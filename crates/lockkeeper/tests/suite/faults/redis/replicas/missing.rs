//! A replica is missing, and the master stays.

use std::assert_matches;
use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldState};
use lockkeeper_testkit::one_replica::{
    Absence, Deployment, Servers, SilentReplica, TAG, url_of_sentinels, wait_for_confirmation,
};
use lockkeeper_testkit::wait_until;
use tokio::time::sleep;

use super::callers::Callers;
use super::{DEFAULT_LEASE, FULL_WAIT, Setting};
use crate::fixture::LONG_TIMEOUT;
use crate::fixture::sentinel::{Epoch, fixed_sentinel};

/// Longer than a keeper trusts what the voters have said, which is two seconds.
const OUTDATED: Duration = Duration::from_secs(4);

/// Longer than the pause before a replica is excused.
const BEYOND_THE_PAUSE: Duration = Duration::from_secs(8);

const DEPLOYMENTS: [Deployment; 4] = [
    Deployment::Plain,
    Deployment::Sentinel,
    Deployment::Cluster(1),
    Deployment::Cluster(3),
];

/// Asserts that after `fault` an old keeper and a new one are served, and that a hold and a term outlast their lease.
pub(crate) async fn assert_locks_go_on(url: &str, absence: Absence, fault: impl Future<Output = ()>) {
    let mut old = Callers::new(url, Setting::Default);
    old.wait_until_served().await;
    // Only its renewals show this keeper the fault.
    let quiet = Setting::Default.keeper(url);
    let hold = quiet.mutex(format!("{TAG}:held")).lock().await.unwrap();
    let term = quiet.election(format!("{TAG}:led")).campaign().await.unwrap();

    fault.await;
    let whole_lease = sleep(DEFAULT_LEASE);

    note!("{absence:?}: the fault has begun");
    old.wait_until_served().await;
    Callers::new(url, Setting::Default).wait_until_served().await;
    note!("{absence:?}: both keepers were served");

    whole_lease.await;
    for guard in [hold, term] {
        let state = guard.state();
        assert!(!matches!(state, HoldState::Lost(_)), "{absence:?}: {state:?}");
        guard.extend(2 * DEFAULT_LEASE).await.unwrap();
    }
    // This keeper has been idle meanwhile.
    old.wait_until_served().await;
}

#[test(multi_thread, long = DEPLOYMENTS)]
async fn locks_go_on_without_the_replica(deployment: Deployment) {
    Absence::run_each(async |absence| {
        let servers = Servers::start(deployment, SilentReplica::StaysListed).await;

        let fault = absence.begin(servers.master(), servers.replica());

        assert_locks_go_on(&servers.url(), absence, fault).await;
    })
    .await;
}

#[test(multi_thread, long = [Absence::Dead, Absence::Silent])]
async fn locks_go_on_without_the_replica_and_one_sentinel(of_sentinel: Absence) {
    Absence::run_each(async |absence| {
        let servers = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await;

        let fault = async {
            of_sentinel.begin(servers.master(), &servers.sentinels()[0]).await;
            absence.begin(servers.master(), servers.replica()).await;
        };

        assert_locks_go_on(&servers.url(), absence, fault).await;
    })
    .await;
}

/// The stale sentinel has missed a failover, so it takes the missing replica for the master.
#[test(long, multi_thread)]
async fn locks_go_on_without_the_replica_beside_a_stale_sentinel() {
    Absence::run_each(async |absence| {
        let Servers::Group(group) = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await else {
            unreachable!("sentinels watch a group")
        };
        let master = &group.nodes()[group.fail_over().await];
        let replica = &group.nodes()[0];
        group.wait_until_replicating().await;

        let [replaced, second, third] = group.sentinels() else {
            unreachable!("there are three sentinels")
        };
        replaced.kill();
        let peers = [second.address(), third.address()];
        let stale = fixed_sentinel(replica.address(), Epoch::BeforeFailover, &peers);

        let fault = absence.begin(master, replica);

        assert_locks_go_on(&url_of_sentinels([&stale, second, third]), absence, fault).await;
    })
    .await;
}

/// The keeper cannot tell this from a partition, in which the silent sentinels promote the replica.
#[test(multi_thread, long = [Absence::Dead, Absence::Silent])]
async fn nothing_is_granted_without_the_replica_and_most_sentinels(absence: Absence) {
    let servers = Servers::start(Deployment::Sentinel, SilentReplica::StaysListed).await;
    let mut callers = Callers::new(&servers.url(), Setting::Default);
    callers.wait_until_served().await;

    let silent = &servers.sentinels()[1..];
    for sentinel in silent {
        sentinel.freeze();
    }
    sleep(OUTDATED).await;
    // While the replica confirms, nobody has to vouch for the master.
    callers.wait_until_served().await;
    absence.begin(servers.master(), servers.replica()).await;

    callers.assert_unserved_for(BEYOND_THE_PAUSE).await;
    callers.stop().await;
    let error = callers.keeper().mutex("tried").try_lock().await.unwrap_err();
    assert_matches!(error, Error::Unconfirmed { .. });
    assert!(error.to_string().contains("replicas=0"), "{error}");

    for sentinel in silent {
        sentinel.thaw();
    }
    callers.wait_until_served().await;
}

/// A grant waits for a whole `WAIT` only if the silent replica is required.
#[test(multi_thread, long = DEPLOYMENTS)]
async fn a_replica_that_has_returned_is_required_again(deployment: Deployment) {
    let servers = Servers::start(deployment, SilentReplica::StaysListed).await;
    let mut callers = Callers::new(&servers.url(), Setting::Default);
    callers.wait_until_served().await;
    servers.replica().freeze();
    callers.wait_until_served().await;

    // On a busy machine, the replica may be too slow to count as back. The keeper stays in use, so no excuse lapses.
    wait_until("a grant that waits for the replica", LONG_TIMEOUT, async || {
        servers.replica().thaw();
        callers.call_until(wait_for_confirmation(servers.master())).await;
        callers.call_until(sleep(OUTDATED)).await;
        callers.stop().await;

        let began = Instant::now();
        servers.replica().freeze();
        let mutex = callers.keeper().mutex(format!("{TAG}:timed")).max_wait(LONG_TIMEOUT);
        let guard = mutex.lock().await.unwrap();
        let waited = began.elapsed();
        guard.unlock().await.unwrap();

        if waited >= FULL_WAIT { Ok(()) } else { Err(waited) }
    })
    .await;
}
