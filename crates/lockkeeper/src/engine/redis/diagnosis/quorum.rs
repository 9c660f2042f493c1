//! Several independent masters together.

use futures_util::future::join_all;

use super::facts::{Facts, Role};
use super::rules::add;
use super::{Diagnosis, Finding, Severity, guarantee, look};
use crate::base::name::Name;
use crate::engine::redis::config::RedisConfig;

/// The quorum as a whole, then its nodes.
pub(super) async fn diagnose(nodes: Vec<RedisConfig>, name: &Name) -> Vec<Diagnosis> {
    let servers: Vec<String> = nodes.iter().map(RedisConfig::server).collect();
    let looks = nodes.into_iter().map(|node| look(node, name));
    let (mut diagnoses, mut seen) = (Vec::new(), Vec::new());
    for (server, looked) in servers.iter().zip(join_all(looks).await) {
        match looked {
            Ok((diagnosis, facts)) => {
                diagnoses.push(diagnosis);
                seen.push(facts);
            }
            Err(error) => diagnoses.push(Diagnosis::unseen(
                server.clone(),
                Finding {
                    id: "node-unreachable",
                    severity: Severity::Warning,
                    found: error.to_string(),
                    why: "It has no vote while it is away, and the others must agree without it.",
                    remedy: "Bring it back; one that came back empty counts again when the longest lease has passed.",
                },
            )),
        }
    }
    let mut findings = judge(servers.len(), &seen);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let whole = Diagnosis {
        server: format!("quorum of {}", servers.join(", ")),
        version: format!("{} nodes, {} decide", servers.len(), needed(servers.len())),
        guarantee: Some(guarantee::of_quorum(servers.len())),
        findings,
    };
    diagnoses.insert(0, whole);
    diagnoses
}

const fn needed(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// What follows from the facts of those that were reached.
fn judge(nodes: usize, seen: &[Facts]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let needed = needed(nodes);
    let counted = seen.iter().filter(|facts| counts(facts)).count();
    if counted < needed {
        add(
            &mut findings,
            Severity::Serious,
            "no-quorum",
            format!("{counted} of {nodes} nodes count now, and {needed} must agree"),
            "Nothing is granted.",
            "Look at the nodes one by one, below.",
        );
    } else if counted == needed && counted < nodes {
        add(
            &mut findings,
            Severity::Warning,
            "no-node-to-spare",
            format!("{counted} of {nodes} nodes count now, and {needed} must agree"),
            "When one more is lost nothing is granted, and holds end for want of renewal.",
            "Look at the nodes one by one, below.",
        );
    }
    let runs: Vec<&String> = seen.iter().flat_map(|facts| &facts.run_ids).collect();
    if (1..runs.len()).any(|place| runs[..place].contains(&runs[place])) {
        add(
            &mut findings,
            Severity::Serious,
            "same-server",
            "two of the nodes are the same server",
            "It has two votes, and may be a majority by itself.",
            "Name independent servers, on machines of their own.",
        );
    }
    findings
}

/// Whether its vote counts now.
fn counts(facts: &Facts) -> bool {
    let Some(member) = facts.member else { return false };
    let is_trusted = member.is_durable || facts.uptime.is_some_and(|uptime| uptime >= member.quarantine);
    facts.role != Some(Role::Replica) && is_trusted
}
