//! A cluster as a whole, and each of its masters.

use futures_util::future::join_all;

use super::super::cluster::{SlotMap, Survey};
use super::facts::Facts;
use super::rules::{add, counted, setting};
use super::{Diagnosis, Finding, Severity, guarantee, look};
use crate::base::name::Name;
use crate::engine::redis::config::RedisConfig;
use crate::error::Error;

/// The cluster as a whole, then its masters. Any of the nodes that are named may be down, as long as one answers.
pub(super) async fn diagnose(seeds: Vec<RedisConfig>, name: &Name) -> Result<Vec<Diagnosis>, Error> {
    let Survey { map, masters, silent } = Survey::of(&seeds).await?;
    let looks = join_all(masters.iter().map(|master| look(master.clone(), name))).await;
    let (mut diagnoses, mut seen) = (Vec::new(), Vec::new());
    for (master, looked) in masters.iter().zip(looks) {
        match looked {
            Ok((diagnosis, facts)) => {
                diagnoses.push(diagnosis);
                seen.push(facts);
            }
            Err(error) => diagnoses.push(Diagnosis::unseen(master.server(), unreachable(&error))),
        }
    }
    let servers: Vec<_> = masters.iter().map(RedisConfig::server).collect();
    let mut findings = judge(&map, &silent, &seen);
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    let whole = Diagnosis {
        server: format!("cluster of {}", servers.join(", ")),
        version: counted(servers.len() as u64, "master"),
        guarantee: Some(guarantee::of_cluster(&seen, servers.len())),
        findings,
    };
    diagnoses.insert(0, whole);
    Ok(diagnoses)
}

fn unreachable(error: &Error) -> Finding {
    Finding {
        id: "master-unreachable",
        severity: Severity::Serious,
        found: error.to_string(),
        why: "The locks of its shard are not to be had, until it is back or a replica takes over.",
        remedy: "Bring it back, and give each master a replica.",
    }
}

/// What follows from the map, and from the facts of the masters that were reached.
fn judge(map: &SlotMap, silent: &[String], seen: &[Facts]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let without_master = map.without_master();
    if without_master > 0 {
        add(
            &mut findings,
            Severity::Serious,
            "slots-without-master",
            format!("{without_master} of 16384 slots have no master"),
            "Locks whose names are in these slots are not to be had.",
            "Give the slots to masters (redis-cli --cluster fix).",
        );
    }
    let down = seen
        .iter()
        .filter(|facts| facts.cluster.is_some_and(|state| !state.is_up));
    let down = down.count();
    if down > 0 {
        add(
            &mut findings,
            Severity::Serious,
            "cluster-down",
            format!("the cluster is down for {down} of its masters"),
            "They refuse every lock.",
            "Look at the links between the nodes, and for slots without a master.",
        );
    }
    let is_whole = |facts: &&Facts| setting(facts, "cluster-require-full-coverage") == Some("yes");
    if seen.len() > 1 && seen.iter().any(|facts| is_whole(&facts)) {
        add(
            &mut findings,
            Severity::Warning,
            "all-or-none",
            "all masters stop when one shard is down (cluster-require-full-coverage yes)",
            "Locks on shards that are well are not to be had either, and holds there end for want of renewal.",
            "Set cluster-require-full-coverage no on every node.",
        );
    }
    let alone = seen.iter().filter(|facts| facts.replicas == Some(0)).count();
    if alone > 0 {
        add(
            &mut findings,
            Severity::Warning,
            "masters-without-replica",
            format!("{} without a replica", counted(alone as u64, "master")),
            "When such a master dies, the locks of its shard are not to be had until it is back.",
            "Give each master a replica.",
        );
    }
    if !silent.is_empty() {
        add(
            &mut findings,
            Severity::Warning,
            "nodes-silent",
            format!("no answer from {}, which the address names", silent.join(", ")),
            "A client that starts while the others are away too does not find the cluster.",
            "Name nodes that are there.",
        );
    }
    findings
}
