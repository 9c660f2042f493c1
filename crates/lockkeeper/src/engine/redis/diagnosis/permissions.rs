//! Checks of the user's ACL permissions.

use super::facts::ServerFacts;
use super::probe::ProbedPermissions;
use crate::engine::diagnosis::Findings;
use crate::engine::diagnosis::Severity::{self, Note, Serious, Warning};
use crate::engine::redis::permissions::{CommandGroup, LISTING, OBJECT_NEEDS, ObjectCommands};

const REMEDY: &str = "Grant these commands. The security guide lists the permissions of each object.";

pub(super) fn check(facts: &ServerFacts, out: &mut Findings) {
    for group in &facts.permissions.groups {
        let missing = facts.permissions.missing(group.commands);
        if missing.is_empty() || (facts.config.preloaded_scripts && missing == ["script|load"]) {
            continue;
        }
        let (severity, why) = consequence_of_missing(group);
        let found = format!("this user lacks +{} for {}", missing.join(" +"), group.purpose);
        out.add(severity, "missing-permissions", &found).why(why).remedy(REMEDY);
    }
    check_objects(&facts.permissions, out);
    if facts.permissions.is_name_refused {
        let found = "this user may not access the keys or the channel of the tested name";
        out.add(Note, "foreign-name", found)
            .why("The permissions for the user's own names could not be checked.")
            .remedy("Pass a lock name that this user may use (--name).");
    }
}

/// Reports the objects that the user cannot use.
///
/// A service should have only the permissions of its own objects. So lacking all commands that are specific to an
/// object is taken as intended, and lacking only some of them as a mistake.
fn check_objects(permissions: &ProbedPermissions, out: &mut Findings) {
    let is_usable = |needs: &&ObjectCommands| permissions.missing(&needs.commands).is_empty();
    let (usable, unusable): (Vec<_>, Vec<_>) = OBJECT_NEEDS.iter().partition(is_usable);
    let mut excluded = Vec::new();
    for needs in unusable {
        let mut specific = needs.commands.clone();
        // All objects publish signals, so a missing `publish` is always a mistake.
        specific.retain(|command| *command != "publish" && usable.iter().all(|used| !used.commands.contains(command)));
        let lacks_all = !specific.is_empty() && !specific.iter().any(|command| permissions.is_allowed(command));
        // Only operators should be able to list names.
        if lacks_all || needs.object == LISTING {
            excluded.push(&*needs.object);
            continue;
        }
        let missing = permissions.missing(&needs.commands).join(" +");
        let found = format!("this user lacks +{missing} for: {}", needs.object);
        out.add(Warning, "missing-permissions", &found)
            .why("Some operations on this object will be refused.")
            .remedy(REMEDY);
    }
    if !excluded.is_empty() {
        let found = format!("this user has no permissions for: {}", excluded.join(", "));
        out.add(Note, "other-objects", &found)
            .why("This is correct if the service does not use them.")
            .remedy("Otherwise grant the permissions that the security guide lists for them.");
    }
}

fn consequence_of_missing(group: &CommandGroup) -> (Severity, &'static str) {
    match group.commands {
        ["evalsha", ..] => (Serious, "Every operation fails."),
        ["wait"] | ["info", "getex"] => (Serious, "No lock can be acquired."),
        ["cluster|slots"] => (Serious, "Clients cannot connect to the cluster."),
        ["asking"] => (Warning, "Locks in a slot are refused while the slot migrates."),
        ["pubsub|shardnumsub"] => (Note, "Each signal is broadcast to all nodes of the cluster."),
        ["script|load"] => (Warning, "Operations fail unless the scripts are preloaded."),
        ["client|setname"] => (Note, "Operators cannot see whether this client is still connected."),
        _ => (Warning, "Waiters poll once a second instead of being woken."),
    }
}
