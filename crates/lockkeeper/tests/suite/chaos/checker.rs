//! Checks a finished chaos run, using the history of its holds and the writes that were made under the locks.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use lockkeeper_testkit::history::History;
use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::register::Tally;

use super::caller::WRITES;
use super::job::{PERMITS, SEMAPHORE};

/// What a deployment promises under a scenario's faults. Every wait must end in any case.
pub(super) enum Promise {
    /// No holds overlap, tokens rise, and only a write after its writer's deadline does harm.
    Exclusion,
    /// Tokens rise, and each overlap is explained by one of these failovers. Their times are of the boot clock.
    ExclusionButFor {
        failovers: Vec<Range<u64>>,
        lease: Duration,
    },
    /// Only that every wait ends, because the server loses its data all the time.
    Progress,
}

/// Asserts that the run has kept `promise`. `blind` is the tally of the register without fencing.
pub(super) fn assert_kept(promise: &Promise, history: &History, folder: &Path, blind: Tally) {
    match promise {
        Promise::Exclusion => {
            history.assert_sound();
            assert_eq!(history.more_than(PERMITS as usize, SEMAPHORE), []);
            assert_only_late_writes_did_harm(&fs::read_to_string(folder.join(WRITES)).unwrap(), blind);
        }
        Promise::ExclusionButFor { failovers, lease } => {
            let mut faults = history.faults();
            faults.retain(|fault| !failovers.iter().any(|failover| explains(failover, *lease, fault)));
            assert!(faults.is_empty(), "{faults:?}\nfailovers: {failovers:?}");
        }
        Promise::Progress => assert_eq!(history.endless_waits(), []),
    }
}

/// Whether `fault` is an overlap of two holds that this failover may have caused.
///
/// The first hold was granted before the failover ended, and the second after it began and within a lease of its end.
fn explains(failover: &Range<u64>, lease: Duration, fault: &Fault) -> bool {
    let Fault::Overlap(pair) = fault else { return false };

    let first_granted = pair.0.grant().expect("a hold").returned;
    let second_granted = pair.1.grant().expect("a hold").returned;
    let lease = u64::try_from(lease.as_nanos()).unwrap();
    first_granted <= failover.end && (failover.start..=failover.end + lease).contains(&second_granted)
}

/// `log` is the content of [`WRITES`].
fn assert_only_late_writes_did_harm(log: &str, blind: Tally) {
    let count = |word: &str| log.matches(word).count() as u64;
    let late = count("late");
    let harmed = count("harmed");
    let refused = count("refused");

    assert_eq!(refused, 0, "an active holder's write was refused");

    // A write after its writer's deadline loses at most two updates: itself and a concurrent one.
    assert!(blind.lost_updates <= 2 * late, "{blind:?} with {late} late writes");
    assert!(harmed <= late, "{harmed} holders were harmed by {late} late writes");
}
