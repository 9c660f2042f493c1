//! Diagnoses a deployment: which guarantee it gives, and what weakens that guarantee.
//!
//! [`facts`] queries a server. The checks in [`server`], [`replication`], [`sentinels`], [`clocks`] and [`versions`]
//! turn these facts into findings, without any I/O.
//! [`quorum`] and [`cluster`] check several masters together. [`guarantee`] classifies the deployment.

mod clocks;
mod cluster;
mod facts;
mod guarantee;
mod quorum;
mod replication;
mod sentinels;
mod server;
mod versions;

#[cfg(test)]
mod tests;

use futures_util::future::{BoxFuture, join_all};

use self::facts::ServerFacts;
pub(super) use self::replication::stops_when_isolated;
use super::config::RedisConfig;
use crate::engine::diagnosis::{Diagnosis, Findings};
use crate::error::{Error, Refusal};

/// The checks of one server. Findings of equal severity are reported in this order.
const CHECKS: &[fn(&ServerFacts, &mut Findings)] = &[
    server::check_address,
    server::check_persistence,
    server::check_memory,
    replication::check_availability,
    replication::check_failover,
    sentinels::check,
    quorum::check_node,
    clocks::check,
    versions::check,
    server::check_security,
    server::check_visibility,
];

/// Checks which guarantee a server gives, and what weakens it.
///
/// This only reads, and has no trials: [`KeeperBuilder::diagnose`](crate::KeeperBuilder::diagnose) adds them. It takes
/// about a second, during which it samples the server's clock. Must be called on a tokio runtime.
///
/// # Errors
/// Those of [`Keeper::connect`](crate::Keeper::connect). A server that is too old is a finding, not an error.
///
/// # Cancelling
/// Nothing is left behind.
///
/// ```no_run
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::redis::{RedisConfig, diagnose};
///
/// let diagnosis = diagnose(RedisConfig::from_url("redis://127.0.0.1:6379")?).await?;
/// for finding in &diagnosis.findings {
///     println!("{}: {} {}", finding.severity, finding.found, finding.remedy);
/// }
/// # Ok(()) }
/// ```
pub async fn diagnose(config: RedisConfig) -> Result<Diagnosis, Error> {
    Ok(diagnose_server(config).await?.0)
}

/// Diagnoses all servers of a deployment.
///
/// `nodes` comes from [`RedisConfig::all_from_url`]. For a quorum or a cluster, the first diagnosis covers the whole
/// deployment. One diagnosis per master follows, including cluster masters that the URL does not name. An unreachable
/// master is then a finding, not an error.
///
/// # Errors
/// Those of [`diagnose`].
///
/// # Cancelling
/// Nothing is left behind.
///
/// ```no_run
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::redis::{RedisConfig, diagnose_all};
///
/// let nodes = RedisConfig::all_from_url("quorum://one.example,two.example,three.example")?;
/// for diagnosis in diagnose_all(nodes).await? {
///     println!("{}: {:?}", diagnosis.server, diagnosis.worst());
/// }
/// # Ok(()) }
/// ```
pub async fn diagnose_all(nodes: Vec<RedisConfig>) -> Result<Vec<Diagnosis>, Error> {
    diagnose_deployment(nodes).await
}

// The next two futures are boxed so that they are compiled here, and not again in each crate that awaits them.

#[inline(never)]
fn diagnose_deployment(nodes: Vec<RedisConfig>) -> BoxFuture<'static, Result<Vec<Diagnosis>, Error>> {
    Box::pin(async move {
        if nodes.len() > 1 && nodes.iter().all(|node| node.quorum_quarantine.is_some()) {
            return Ok(quorum::diagnose(&nodes).await);
        }
        if nodes.iter().any(|node| node.of_cluster) {
            return cluster::diagnose(&nodes).await;
        }
        let mut diagnoses = Vec::new();
        for node in nodes {
            diagnoses.push(diagnose_server(node).await?.0);
        }
        Ok(diagnoses)
    })
}

/// Returns the diagnosis, and the facts unless the server is too old.
#[inline(never)]
fn diagnose_server(config: RedisConfig) -> BoxFuture<'static, Result<(Diagnosis, Option<ServerFacts>), Error>> {
    Box::pin(async move {
        let facts = match ServerFacts::gather(&config).await {
            Err(Error::Refused {
                refusal: Refusal::TooOld,
                detail,
                ..
            }) => {
                return Ok((
                    Diagnosis::failed(config.server(), &detail, versions::report_too_old),
                    None,
                ));
            }
            facts => facts?,
        };
        let mut out = Findings::default();
        CHECKS.iter().for_each(|check| check(&facts, &mut out));
        let (program, version) = facts.program_and_version();
        let diagnosis = Diagnosis {
            server: config.server(),
            version: format!("{program} {version}"),
            guarantee: guarantee::of_server(&facts),
            findings: out.0,
            trials: Vec::new(),
        };
        Ok((diagnosis, Some(facts)))
    })
}

/// Diagnoses masters concurrently. Returns one diagnosis for each, and the facts of those that could be queried.
async fn diagnose_masters(
    masters: &[RedisConfig],
    report_unreachable: fn(&str, &mut Findings),
) -> (Vec<Diagnosis>, Vec<ServerFacts>) {
    let results = join_all(masters.iter().map(|master| diagnose_server(master.clone()))).await;
    let (mut diagnoses, mut reached) = (Vec::new(), Vec::new());
    for (master, result) in masters.iter().zip(results) {
        let failed = |error: Error| {
            (
                Diagnosis::failed(master.server(), &error.to_string(), report_unreachable),
                None,
            )
        };
        let (diagnosis, facts) = result.unwrap_or_else(failed);
        diagnoses.push(diagnosis);
        reached.extend(facts);
    }
    (diagnoses, reached)
}
