//! The doctor's checks of how a master's replicas confirm its grants.
//!
//! Replication is asynchronous, so a promoted replica may lack a lock that it has not confirmed. By default a keeper
//! waits for all replicas, but *excuses* one that is missing. With `replicas=N` it excuses none, and with `replicas=0`
//! it does not wait.

use std::fmt::Display;

use super::facts::ServerFacts;
use super::obstacles::Obstacle;
use super::permissions::{ASKING_A_CLUSTER, ASKING_SENTINELS, confirming_commands};
use crate::backend::redis::Confirmation;
use crate::doctor::report::Severity::{self, Note, Serious, Warning};
use crate::doctor::report::{Findings, counted, follow};

const TWO_HOLDERS: &str =
    "A promoted replica that missed a grant can grant the lock again while its holder is still working.";

pub(super) fn check(facts: &ServerFacts, out: &mut Findings) {
    match facts.config.replicas {
        Confirmation::Automatic => check_default(facts, out),
        Confirmation::Strict(count) => check_strict(facts, count.get().into(), out),
        Confirmation::Off => check_off(facts, out),
    }
}

/// Checks that no replica slows the grants down.
pub(super) fn check_pace(facts: &ServerFacts, out: &mut Findings) {
    let Some(slow) = &facts.slow_confirmation else { return };

    let slowest = match &slow.slowest_replicas[..] {
        [] => String::new(),
        [replica] => format!("; the slowest is {replica}"),
        replicas => format!("; the slowest are {}", replicas.join(", ")),
    };
    let milliseconds = slow.quickest.as_millis();
    let found = format!("the replicas take at least {milliseconds} ms to confirm a write{slowest}");
    out.add(Warning, "slow-confirmation", &found)
        .why("Each grant and renewal waits that long, because the slowest replica sets the pace of every lock.")
        .remedy(
            "Check the load and the network of that replica. If it is a migration or backup tool, let it follow a \
             replica instead of the master, or stop it.",
        );
}

fn check_default(facts: &ServerFacts, out: &mut Findings) {
    // `server.rs` reports the address of a replica, which refuses `WAIT` whatever its permissions are.
    if facts.is_replica() {
        return;
    }

    if let Some(obstacle) = &facts.obstacle {
        report_obstacle(facts, obstacle, out);
    }
    if !facts.can_excuse() {
        report_refused_questions(facts, out);
    }

    let has_voters = facts.config.has_sentinels() || facts.config.of_cluster;
    if facts.confirms_by_default() && facts.can_fail_over() && !has_voters {
        let found = "without sentinels, a keeper excuses every replica that does not confirm";
        out.add(Note, "no-voters", found)
            .why("If a replica is promoted while clients still reach the old master, both grant the same locks.")
            .remedy(follow(
                "Demoting a master by hand",
                "If sentinels watch this master, use redis+sentinel://. Otherwise each failover must disconnect the \
                 old master's clients.",
            ));
    }
}

fn report_obstacle(facts: &ServerFacts, obstacle: &Obstacle, out: &mut Findings) {
    let (cause, remedy) = match obstacle {
        Obstacle::Master(commands) => {
            let rules = allowing(confirming_commands(&facts.config));
            let goal = format!(
                "Grant {rules} to this user. If your provider withholds a command, set replicas=0, and check fencing \
                 tokens where you write."
            );
            let cause = format!("the master refuses {}", commands.join(", "));
            (cause, follow("Requiring replicas", &goal))
        }
        Obstacle::ShardingProxy => (
            "a proxy may send WAIT to the wrong server".to_owned(),
            "Connect without the proxy, with redis+cluster:// if the servers form a cluster. Or set replicas=0, and \
             check fencing tokens where you write."
                .to_owned(),
        ),
    };

    let (severity, why) = unless_without_replicas(facts, TWO_HOLDERS);
    let found = format!("a grant cannot wait for replicas, because {cause}");
    out.add(severity, "cannot-confirm", &found).why(why).remedy(remedy);
}

fn report_refused_questions(facts: &ServerFacts, out: &mut Findings) {
    let (voter, rules, user) = if facts.config.of_cluster {
        ("the master", ASKING_A_CLUSTER, "this user")
    } else {
        ("a sentinel", ASKING_SENTINELS, "the user in sentinel-login")
    };

    let questions = facts.refused_questions.join(", ");
    let found = format!("a missing replica cannot be excused, because {voter} refuses {questions}");
    let (severity, why) = unless_without_replicas(
        facts,
        "Where grants wait for replicas, nothing is granted or renewed while one is missing, as after a failover.",
    );
    let goal = format!("Grant {} to {user}.", allowing(rules));
    out.add(severity, "cannot-excuse", &found)
        .why(why)
        .remedy(follow("Requiring replicas", &goal));
}

/// A warning with this consequence, or a note if the master certainly has no replica.
fn unless_without_replicas(facts: &ServerFacts, why: &'static str) -> (Severity, &'static str) {
    if facts.connected_replicas.is_some() && !facts.can_fail_over() {
        (
            Note,
            "That is harmless while the master has no replica, but keepers may log a warning.",
        )
    } else {
        (Warning, why)
    }
}

/// The ACL rules that allow these commands.
fn allowing(commands: impl IntoIterator<Item = impl Display>) -> String {
    let rules: Vec<_> = commands.into_iter().map(|command| format!("+{command}")).collect();
    rules.join(" ")
}

/// Checks `replicas=N`, where N is `required`.
fn check_strict(facts: &ServerFacts, required: u64, out: &mut Findings) {
    if let Some(connected) = facts.connected_replicas.filter(|connected| *connected < required) {
        let replicas = counted(connected, "connected replica");
        let found = format!("the master has {replicas}, but each grant waits for {required} (replicas={required})");
        out.add(Serious, "too-few-to-confirm", &found)
            .why("No lock can be acquired, and held locks expire because they cannot be renewed.")
            .remedy("Reconnect the replicas. Or remove replicas= from the URL, so that a missing replica is excused.");
    }

    if !facts.can_fail_over() {
        return;
    }

    let known = facts.known_replicas();
    if required < known {
        let replicas = counted(known, "replica");
        let found = format!("a grant waits for only {required} of the master's {replicas}");
        out.add(Warning, "not-all-confirm", &found)
            .why("If another replica is promoted, it can grant the lock again while its holder is still working.")
            .remedy("Remove replicas= from the URL, so that grants wait for all replicas.");
        return;
    }

    let of_sentinels = if facts.config.has_sentinels() {
        " Set the sentinels' failover-timeout to 30000, or to the time of a full synchronization if that is longer."
    } else {
        ""
    };
    let found = format!("no missing replica is ever excused (replicas={required})");
    out.add(Note, "strict-replicas", &found)
        .why("Nothing is granted or renewed while a node is down, even after a failover has replaced it.")
        .remedy(format!(
            "Use a lease of twice the time from a crash until the node is a replica again.{of_sentinels}"
        ));
}

fn check_off(facts: &ServerFacts, out: &mut Findings) {
    if facts.can_fail_over() {
        let replicas = counted(facts.known_replicas(), "replica");
        let found = format!("a grant does not wait for the master's {replicas} (replicas=0)");
        out.add(Warning, "unconfirmed-replicas", &found)
            .why(TWO_HOLDERS)
            .remedy(follow(
                "Requiring replicas",
                "Let grants wait for all replicas, or check fencing tokens where you write.",
            ));
    }
}
