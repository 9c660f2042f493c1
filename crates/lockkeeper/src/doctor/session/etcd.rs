//! Queries one member of an etcd cluster for the doctor, and checks its version and its alarms.
//!
//! `consensus.rs` combines the results of all members.

use super::consensus::{MemberFacts, MemberRole};
use crate::backend::etcd::member;
pub(super) use crate::backend::etcd::member::admits_strangers;
use crate::backend::session::config::SessionConfig;
use crate::base::version::parse_version;
use crate::doctor::report::Findings;
use crate::doctor::report::Severity::{Note, Serious, Warning};
use crate::engine::StepError;

/// Asks the member at this index in the URL about its role, its version and its cluster.
pub(super) async fn survey(config: &SessionConfig, index: usize) -> Result<MemberFacts, StepError> {
    let mut facts = MemberFacts::new("etcd", "P9");
    let Some(replies) = member::query(config, index).await? else {
        return Ok(facts.without_leader());
    };
    facts.cluster_id = replies.cluster_id;
    facts.voters = replies.voters;

    let out = &mut facts.findings;
    match replies.status {
        Ok(status) => {
            facts.role = Some(if status.is_leader() {
                MemberRole::Leader
            } else {
                MemberRole::Follower
            });
            facts.version = format!("etcd {}", status.version);

            check_version(&status.version, out);
            for alarm in status.errors.iter().filter(|error| error.contains("alarm:")) {
                out.add(Serious, "alarm", &format!("an alarm is active ({})", alarm.trim()))
                    .why("etcd refuses new keys and leases, so no lock can be acquired.")
                    .remedy("Free space or replace the corrupt member, and disarm the alarm; see etcd's manual.");
            }
        }
        Err(error) if error.is_unanswered() => return Err(error),
        // The member has replied with an error, which is taken for a missing permission.
        Err(_) => out
            .add(Note, "status-hidden", "this user may not read the member's status")
            .why("Its version, its role and the alarms were not checked.")
            .remedy("Repeat the diagnosis as a user with the role root."),
    }
    Ok(facts)
}

/// Warns of the versions that can confirm the renewal of a lease which they have just revoked.
///
/// An etcd lease is what Lockkeeper uses as a session. So the holder would go on although its locks are free.
fn check_version(version: &str, out: &mut Findings) {
    let Some(numbers) = parse_version(version) else { return };
    if matches!(numbers, (3, ..4, _) | (3, 4, ..38) | (3, 5, ..23) | (3, 6, ..5)) {
        let found = format!("etcd {version} has known faults in its leases");
        out.add(Warning, "known-faults", &found)
            .why("It can confirm the renewal of a lease that it has just revoked, which allows two holders.")
            .remedy("Update to etcd 3.7 or later, or at least to patch 3.4.38, 3.5.23 or 3.6.5 of your series.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faulty_versions_are_recognised() {
        for (version, expected) in [
            ("3.4.23", "known-faults"),
            ("3.4.45", ""),
            ("3.5.22", "known-faults"),
            ("3.5.23", ""),
            ("3.6.4", "known-faults"),
            ("3.6.5", ""),
            ("3.8.0-alpha.0", ""),
            ("unknown", ""),
        ] {
            let mut out = Findings::default();
            check_version(version, &mut out);
            let ids: Vec<_> = out.0.iter().map(|finding| finding.id).collect();
            assert_eq!(ids.join(" "), expected, "{version}");
        }
    }
}
