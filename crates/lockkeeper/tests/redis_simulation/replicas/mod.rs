//! A master whose replica lags, dies or is promoted. Most tests have sentinels.

mod detached;
mod excusing;
mod failovers;
mod one_address;
mod pipelining;
mod strict;

use std::assert_matches;
use std::ops::Range;
use std::time::Duration;

use lockkeeper::Error;
use lockkeeper_redis_model::{Condition, Cut, Deployment, FaultId, History, NodeId, Topology};
use lockkeeper_testkit::is_thorough;

use crate::fixture::{Client, MASTER, Model, REPLICA, Setup, cut, secs, wait_until};

/// The URL's `replicas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replicas {
    Automatic,
    Off,
    Strict,
}

impl Replicas {
    const fn parameter(self) -> &'static str {
        match self {
            Self::Automatic => "",
            Self::Off => "replicas=0",
            Self::Strict => "replicas=1",
        }
    }
}

fn replicated() -> Model {
    Model::new(Setup::Sentinel, 1)
}

/// Its sentinels take an hour to replace a master, so a test can watch one that is cut off.
fn replicated_without_failover() -> Model {
    let deployment = Deployment {
        down_after: secs(3_600),
        ..Deployment::new(Topology::Sentinel, 1)
    };
    Model::of(Setup::Sentinel, deployment, 1)
}

async fn client(model: &Model, replicas: Replicas) -> Client {
    model.connect(replicas.parameter()).await.unwrap()
}

/// The times at which a fault begins, `step_ms` apart. Only a thorough run has all, and others have every fifth.
fn fault_times(range_ms: Range<u64>, step_ms: usize) -> impl Iterator<Item = u64> {
    range_ms.step_by(if is_thorough() { step_ms } else { 5 * step_ms })
}

/// Stops the replica from receiving writes. Neither the master nor the sentinels notice that.
fn stall_replica(model: &Model) -> FaultId {
    model.begin(cut(Cut::Drop, &[MASTER], &[REPLICA]))
}

fn kill_replica(model: &Model) -> FaultId {
    model.crash(REPLICA)
}

/// Waits until a replica would confirm a write at once.
async fn wait_for_replica(model: &Model, replica: NodeId) {
    let is_back = |history: &History| {
        let mut absences = history.spells_of(replica, Condition::Missing);
        absences.all(|absence| absence.ended != Duration::MAX)
    };
    wait_until("the replica", || model.history(is_back)).await;
}

/// Loads all scripts, so that no later call is repeated after `NOSCRIPT`.
async fn load_scripts(model: &Model) {
    let url = model.url(model.next_process(), "");
    for load in model.builder().load_scripts(&url).await.unwrap() {
        load.result.unwrap();
    }
}

#[track_caller]
fn assert_unconfirmed(error: &Error) {
    assert_matches!(error, Error::Unconfirmed { .. });
}
