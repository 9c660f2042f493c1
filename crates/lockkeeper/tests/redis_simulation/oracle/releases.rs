//! Once the release of a detached hold has returned, no later extension may find that hold.

use super::case::Case;
use super::exceptions::{Exception, for_failover};
use super::{Finding, Verdict};

/// Judges a release that has come undone, and the extension that has found out.
pub(super) fn judge(release: &Case<'_>, extension: &Case<'_>) -> Finding {
    let (name, end) = (&release.hold.name, extension.hold.until);
    let verdict = if release.writes().next().is_none() {
        // Without a write, its `WAIT` has proved nothing.
        Verdict::Violation
    } else if release.lossy_restarts(end).next().is_some() {
        Verdict::Excepted(Exception::ReleaseLostInRestart)
    } else if !release.scenario.setup.has_voters() && release.has_had_two_masters(end) {
        Verdict::Excepted(Exception::ReleaseOnOneOfTwoMasters)
    } else {
        // The release may have been lost, or the extension may have reached an old master.
        (for_failover(release, end).or_else(|| for_failover(extension, end))).into()
    };

    Finding {
        verdict,
        what: format!(
            "{name:?} was released at {:?}, and is extended at {end:?}",
            release.hold.from
        ),
    }
}
