//! The doctor for Redis, which finds out what a deployment guarantees, and which settings weaken that guarantee.
//!
//! - [`facts`] queries a server, and `sentinel_views` asks each sentinel what it knows about the master.
//! - `durability` finds out what a restart does to locks, and `tokens` whether the fencing tokens are ahead of the
//!   server's clock.
//! - `obstacles` finds out what prevents a keeper from waiting for replicas or excusing one, and `pace` times a
//!   confirmation.
//! - The checks in [`server`], [`confirmation`], [`replication`], [`sentinels`], [`clocks`] and [`versions`] turn these
//!   facts into findings, without any I/O.
//! - [`quorum`] and [`cluster`] check several masters together.
//! - [`guarantee`] classifies the deployment.
//! - [`permissions`] lists the ACL permissions that Lockkeeper needs, and [`access`] finds out which of them the URL's
//!   user lacks.

mod access;
mod clocks;
mod cluster;
mod confirmation;
mod durability;
mod facts;
mod fields;
mod guarantee;
mod obstacles;
mod pace;
pub(crate) mod permissions;
mod quorum;
mod replication;
mod sentinel_views;
mod sentinels;
mod server;
mod tokens;
mod versions;

#[cfg(test)]
mod tests;

use futures_util::future::{BoxFuture, join_all};

pub(super) use self::access::Masters;
use self::facts::ServerFacts;
use self::permissions::confining_rule;
use crate::backend::recipes::script::PubSubKind;
use crate::backend::redis::{Deployment, RedisConfig};
use crate::doctor::report::{Diagnosis, Findings};
use crate::error::{Error, Refusal};

/// The checks of one server. Findings of equal severity are reported in this order.
const CHECKS: &[fn(&ServerFacts, &mut Findings)] = &[
    server::check_address,
    server::check_replay,
    server::check_persistence,
    server::check_memory,
    replication::check_availability,
    confirmation::check,
    confirmation::check_pace,
    replication::check_old_master,
    replication::check_restarts,
    sentinels::check,
    sentinels::check_replicas,
    quorum::check_node,
    clocks::check,
    clocks::check_tokens,
    versions::check,
    server::check_security,
    server::check_visibility,
];

pub(super) struct Diagnosed {
    pub(super) diagnoses: Vec<Diagnosis>,
    pub(super) masters: Masters,
}

/// Checks which guarantee a deployment gives, and what weakens it.
///
/// This changes no lock and no setting. It writes only to probe for a sharding proxy
/// (`backend/redis/connection/sharding.rs`), and to time a confirmation (`pace.rs`). Each stores a key with a random
/// name and removes it again. After an interruption, that key expires within five seconds.
///
/// For a quorum or a cluster, the first diagnosis covers the whole deployment. A diagnosis of each master follows,
/// including cluster masters that the URL does not name. An unreachable master is then a finding, not an error.
pub(super) async fn diagnose(deployment: Deployment) -> Result<Diagnosed, Error> {
    match deployment {
        Deployment::One(config) => {
            let (diagnosis, facts) = diagnose_server(*config).await?;
            Ok(with_masters(vec![diagnosis], facts.as_slice()))
        }
        Deployment::Cluster(seeds) => cluster::diagnose(&seeds).await,
        Deployment::Quorum(config) => Ok(quorum::diagnose(&config.nodes).await),
    }
}

/// Queries one server and runs all checks on it. The facts are `None` if the server is too old to be queried.
#[inline(never)]
fn diagnose_server(config: RedisConfig) -> BoxFuture<'static, Result<(Diagnosis, Option<ServerFacts>), Error>> {
    Box::pin(async move {
        let facts = match ServerFacts::gather(&config).await {
            Err(Error::Refused {
                refusal: Refusal::TooOld,
                detail,
                ..
            }) => {
                let diagnosis = Diagnosis::failed(config.server(), &detail, versions::report_too_old);
                return Ok((diagnosis, None));
            }
            facts => facts?,
        };

        let mut out = Findings::default();
        for check in CHECKS {
            check(&facts, &mut out);
        }

        let (program, version) = facts.program_and_version();
        let version = format!("{program} {version}");
        let guarantee = guarantee::of_server(&facts);
        Ok((Diagnosis::new(config.server(), version, guarantee, out), Some(facts)))
    })
}

/// Diagnoses masters concurrently. Returns the diagnosis of the whole, followed by one for each master.
///
/// `report_unreachable` adds the finding for a master that cannot be queried. `of_whole` builds the first diagnosis
/// from the addresses of all masters, and the facts of those that replied.
async fn diagnose_masters(
    masters: &[RedisConfig],
    report_unreachable: fn(&str, &mut Findings),
    of_whole: impl FnOnce(&str, &[ServerFacts]) -> Diagnosis,
) -> Diagnosed {
    let results = join_all(masters.iter().map(|master| diagnose_server(master.clone()))).await;
    let servers: Vec<_> = masters.iter().map(RedisConfig::server).collect();

    let mut diagnoses = Vec::new();
    let mut reached = Vec::new();
    for (server, result) in servers.iter().zip(results) {
        match result {
            Ok((diagnosis, facts)) => {
                diagnoses.push(diagnosis);
                reached.extend(facts);
            }
            Err(error) => diagnoses.push(Diagnosis::failed(
                server.clone(),
                &error.to_string(),
                report_unreachable,
            )),
        }
    }

    diagnoses.insert(0, of_whole(&servers.join(", "), &reached));
    with_masters(diagnoses, &reached)
}

/// Returns the diagnoses together with the masters that replied.
///
/// If the URL sets a prefix, the first diagnosis also gets the ACL rule that confines a user to it on those masters.
fn with_masters(mut diagnoses: Vec<Diagnosis>, reached: &[ServerFacts]) -> Diagnosed {
    // From version 7 on, a cluster uses sharded pub/sub. Its commands have other names, so the ACL rule differs.
    let is_sharded = reached
        .iter()
        .all(|facts| facts.config.of_cluster && facts.version() >= (7, 0, 0));
    let masters = Masters {
        nodes: reached.iter().map(|facts| facts.config.clone()).collect(),
        pubsub: if is_sharded {
            PubSubKind::Sharded
        } else {
            PubSubKind::Ordinary
        },
    };

    let oldest = reached.iter().map(ServerFacts::version).min();
    diagnoses[0].acl_rule = oldest.and_then(|oldest| confining_rule(&masters.nodes, masters.pubsub, oldest));
    Diagnosed { diagnoses, masters }
}
