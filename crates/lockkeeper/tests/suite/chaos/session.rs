//! Every kind of hold on etcd and ZooKeeper, while members are killed, frozen, cut off and restarted.

use std::time::Duration;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::{Ensemble, Store, wait_until};

use super::checker::Promise;
use super::driver::Run;
use super::job::{HOT, Job, SEMAPHORE, Work};
use crate::faults::session::members::{MemberFault, quick_to_elect, url_from};
use crate::fixture::{LONG_TIMEOUT, ms};

pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Hits one member until the others serve all jobs again. The number is its distance from the leader.
    Lasting(MemberFault, usize),
    /// The same, but it ends at a random moment, such as during the election.
    Transient(MemberFault, usize),
    AllKilled,
}

#[test(multi_thread, long = MemberFault::on_each_store())]
async fn no_holds_overlap_whichever_member_fails((store, fault): (Store, MemberFault)) {
    let leader = 0;
    let follower = 1;
    let faults = [
        Fault::Lasting(fault, leader),
        Fault::Lasting(fault, follower),
        Fault::Transient(fault, leader),
        Fault::Transient(fault, follower),
    ];
    run(store, &faults).await;
}

#[test(multi_thread, long = Store::ALL)]
async fn no_holds_overlap_when_all_members_are_killed(store: Store) {
    run(store, &[Fault::AllKilled]).await;
}

/// A job for each kind of hold that a store with sessions has. No call has a wait timeout.
pub(super) fn jobs() -> Vec<Job> {
    let job = Job {
        leases: vec![
            Lease::fixed(ms(1_000)),
            Lease::renewed(ms(1_000)),
            Lease::renewed(SESSION_TIMEOUT),
            Lease::renewed(SESSION_TIMEOUT),
        ],
        hold: ms(100),
        pause: ms(600),
        cancels: true,
        ..Job::new(ms(1_000), None)
    };

    // It holds for seconds, so that a fault finds it held.
    let long = Job {
        leases: vec![Lease::renewed(SESSION_TIMEOUT)],
        hold: SESSION_TIMEOUT.mul_f64(1.5),
        ..job.doing(&[Work::Mutex], &["long"])
    };

    vec![
        long,
        job.doing(&[Work::Mutex], &[HOT]),
        job.doing(&[Work::Multi], &["fair", HOT]),
        job.doing(&[Work::Fair], &["fair"]),
        job.doing(&[Work::Read, Work::Write], &["rwlock"]),
        job.doing(&[Work::DeclaredPermit], &[SEMAPHORE]),
        job.doing(&[Work::Election], &["election"]),
    ]
}

async fn run(store: Store, faults: &[Fault]) {
    let ensemble = quick_to_elect(store).await;
    let mut run = Run::new(jobs(), LONG_TIMEOUT);

    // Three keepers know only one member each. They cannot move, so they lose their holds with that member.
    // The other two know all three members.
    let connect = |first_member, members| Keeper::connect_lazy(&url_from(&ensemble, first_member, members)).unwrap();
    let keepers = [
        connect(0, 1),
        connect(1, 1),
        connect(2, 1),
        connect(0, 3),
        connect(1, 3),
    ];
    for keeper in &keepers {
        run.add(keeper, 1);
    }

    run.repeat(faults, Duration::ZERO, async |run, fault| {
        inject(run, &ensemble, fault).await;
    })
    .await;

    run.check(Promise::Exclusion).await;
    wait_until_all_names_are_free(&keepers[3]).await;
}

/// Waits until no name has a holder or a waiter. While the sessions are open, a forgotten entry would stay for good.
pub(super) async fn wait_until_all_names_are_free(keeper: &Keeper) {
    for name in jobs().iter().flat_map(|job| &job.names) {
        wait_until("the last entry's removal", LONG_TIMEOUT, async || {
            match keeper.inspect(name).await {
                Ok(found) if found.holders.is_empty() && found.waiting.is_empty() => Ok(()),
                other => Err(other),
            }
        })
        .await;
    }
}

async fn inject(run: &mut Run, ensemble: &Ensemble, fault: Fault) {
    match fault {
        Fault::Lasting(failure, after_leader) => {
            let member = (ensemble.leader().await + after_leader) % 3;
            failure.begin(ensemble, member);
            // This waits until the other members have a leader.
            ensemble.leader().await;
            run.wait_until_served(1).await;
            failure.end(ensemble, member).await;
        }
        Fault::Transient(failure, after_leader) => {
            let member = (ensemble.leader().await + after_leader) % 3;
            failure.begin(ensemble, member);
            run.sleep_up_to(2 * SESSION_TIMEOUT).await;
            failure.end(ensemble, member).await;
        }
        Fault::AllKilled => {
            for member in 0..3 {
                ensemble.kill(member);
            }
            run.sleep_up_to(3 * SESSION_TIMEOUT).await;
            for member in 0..3 {
                ensemble.restart(member).await;
            }
        }
    }

    run.wait_until_served(1).await;
}
