//! The doctor's checks of a quorum of independent Redis masters, as a whole and node by node.
//!
//! A lock needs the grants of a majority of the nodes. A node that has restarted may have forgotten its locks, so its
//! grants do not *count* for a while, which is its *quarantine*. A node that the URL declares `durable` syncs every
//! write to disk, and needs no quarantine.

use super::facts::ServerFacts;
use super::server::{SAVE_USERS, turn_on_append_only_file};
use super::{Diagnosed, Diagnosis, diagnose_masters, guarantee};
use crate::backend::redis::RedisConfig;
use crate::doctor::report::Severity::{Serious, Warning};
use crate::doctor::report::{Findings, counted, follow};

/// Returns the diagnosis of the whole quorum, followed by those of its nodes.
pub(super) async fn diagnose(nodes: &[RedisConfig]) -> Diagnosed {
    diagnose_masters(nodes, report_unreachable, |servers, reached| {
        of_whole(nodes.len(), servers, reached)
    })
    .await
}

fn of_whole(count: usize, servers: &str, reached: &[ServerFacts]) -> Diagnosis {
    let majority = count / 2 + 1;
    let size = format!("{count} nodes, majority of {majority}");
    let guarantee = guarantee::of_quorum(count);
    let findings = check_quorum(count, majority, reached);
    Diagnosis::new(format!("quorum of {servers}"), size, Some(guarantee), findings)
}

fn report_unreachable(error: &str, out: &mut Findings) {
    out.add(Warning, "node-unreachable", error)
        .why("The other nodes must form a majority without this one.")
        .remedy(follow(
            "Changing the nodes of a quorum",
            "If the node runs, check the cause above. It is not always safe to start or replace one that is down.",
        ));
}

/// Checks that enough nodes count for a majority, and that no server is listed twice.
fn check_quorum(nodes: usize, majority: usize, reached: &[ServerFacts]) -> Findings {
    let mut out = Findings::default();
    let counting = reached.iter().filter(|facts| counts(facts)).count();
    let found = format!("{counting} of {nodes} nodes count now, and a majority needs {majority}");
    if counting < majority {
        out.add(Serious, "no-quorum", &found)
            .why("No lock can be acquired.")
            .remedy("See the findings for each node below.");
    } else if counting == majority && counting < nodes {
        out.add(Warning, "no-node-to-spare", &found)
            .why("If one more node fails, no lock can be acquired or renewed.")
            .remedy("See the findings for each node below.");
    }

    // Each Redis process has a random run id. If an id occurs twice, two addresses lead to the same process.
    let run_ids: Vec<_> = reached.iter().flat_map(|facts| &facts.run_ids).collect();
    if (1..run_ids.len()).any(|index| run_ids[..index].contains(&run_ids[index])) {
        out.add(Serious, "same-server", "two of the nodes are the same server")
            .why("That server would count twice, and could form a majority alone.")
            .remedy(follow(
                "Changing the nodes of a quorum",
                "Use independent servers, on separate machines.",
            ));
    }
    out
}

/// Whether the node's grants currently count towards a majority.
fn counts(facts: &ServerFacts) -> bool {
    let quarantine_secs = facts.config.quorum_quarantine.unwrap_or_default().as_secs();
    let is_past_quarantine = facts.uptime_secs().is_some_and(|uptime| uptime >= quarantine_secs);
    !facts.is_replica() && (facts.config.durable || is_past_quarantine)
}

/// Checks that a quorum node counts, and that it cannot lose locks unnoticed. Does nothing for other servers.
pub(super) fn check_node(facts: &ServerFacts, out: &mut Findings) {
    let Some(quarantine) = facts.config.quorum_quarantine else {
        return;
    };

    let quarantine_secs = quarantine.as_secs();
    if facts.config.durable {
        if facts.durability.syncs_every_write == Some(false) {
            let found = "the node is declared durable, but does not sync every write to disk";
            out.add(Serious, "not-durable", found)
                .why("After a crash the node counts at once although it may have lost locks, which allows two holders.")
                .remedy(turn_on_append_only_file(
                    "Remove durable from the URL, or sync every write.",
                ));
        }
    } else if facts.is_info_hidden() {
        out.add(Serious, "uptime-hidden", "restarts cannot be detected without INFO")
            .why("The node never counts towards a majority.")
            .remedy(format!(
                "Set durable=true if the node syncs every write, or grant +info to this user. {SAVE_USERS}"
            ));
    } else if let Some(uptime) = facts.uptime_secs().filter(|uptime| *uptime < quarantine_secs) {
        let found = format!("the node started {uptime} s ago, and counts only after {quarantine_secs} s");
        out.add(Warning, "does-not-count", &found)
            .why("The node may have lost locks, so until then the other nodes must form a majority without it.")
            .remedy("Wait, and find out why the node restarted.");
    }

    if facts.known_replicas() > 0 {
        let found = format!("the node has {}", counted(facts.known_replicas(), "replica"));
        out.add(Warning, "member-with-replicas", &found)
            .why("A promoted replica may lack recent locks, but counts towards a majority anyway.")
            .remedy(follow(
                "Changing the nodes of a quorum",
                "Remove the replicas, or treat their promotion as another server at the node's address.",
            ));
    }
}
