//! The doctor's check for Redis and Valkey versions that are too old, or have known vulnerabilities in the Lua engine.

use super::facts::ServerFacts;
use crate::base::version::parse_version;
use crate::doctor::report::Findings;
use crate::doctor::report::Severity::{Serious, Warning};

/// The first release of each series that fixes CVE-2025-49844, -46817, -46818 and -46819 (October 2025).
const FIXED_REDIS: [(u32, u32, u32); 5] = [(6, 2, 20), (7, 2, 11), (7, 4, 6), (8, 0, 4), (8, 2, 2)];
const FIXED_VALKEY: [(u32, u32, u32); 3] = [(7, 2, 11), (8, 0, 6), (8, 1, 4)];

const REMEDY: &str = "Update to Redis 6.2.20, 7.2.11, 7.4.6, 8.0.4 or 8.2.2, to Valkey 7.2.11, 8.0.6 or 8.1.4, \
    or to a later release. The restart loses all locks unless the server can replay an append-only file. From \
    Redis 7 on, the user default needs all rights for that.";

pub(super) fn check(facts: &ServerFacts, out: &mut Findings) {
    let (program, version) = facts.program_and_version();
    if is_vulnerable(program == "valkey", version) == Some(true) {
        let found = format!("{program} {version} has known Lua vulnerabilities, unless its distributor patched them");
        out.add(Warning, "known-faults", &found)
            .why("A user who may send scripts can run arbitrary code on the server (CVE-2025-49844 and others).")
            .remedy(REMEDY);
    }
}

/// Whether a version lacks the fixes, or `None` if it cannot be parsed.
fn is_vulnerable(is_valkey: bool, version: &str) -> Option<bool> {
    let (major, minor, patch) = parse_version(version)?;
    let fixes: &[_] = if is_valkey { &FIXED_VALKEY } else { &FIXED_REDIS };
    let of_series = fixes.iter().find(|fix| (fix.0, fix.1) == (major, minor));

    // An unlisted series is either newer than the last fix, or too old to receive one. Comparing it with the last fix
    // gives the right result in both cases.
    Some((major, minor, patch) < *of_series.or(fixes.last())?)
}

/// Adds the finding for a server that the client has rejected as too old while connecting.
pub(super) fn report_too_old(error: &str, out: &mut Findings) {
    out.add(Serious, "too-old", error)
        .why("The server lacks commands and expiry rules that the locks rely on.")
        .remedy("Run Redis 6.0.6, Valkey 7.2, or later.");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vulnerable_versions_are_recognised() {
        for (is_valkey, version, known) in [
            (false, "6.2.19", Some(true)),
            (false, "6.2.20", Some(false)),
            (false, "7.0.15", Some(true)),
            (false, "7.2.11", Some(false)),
            (false, "8.0.3", Some(true)),
            (false, "8.2.2", Some(false)),
            (false, "8.4.0", Some(false)),
            (true, "7.2.10", Some(true)),
            (true, "8.1.4", Some(false)),
            (true, "9.0.0-rc1", Some(false)),
            (false, "unstable", None),
        ] {
            assert_eq!(is_vulnerable(is_valkey, version), known, "{version}");
        }
    }
}
