//! Lists the Lua scripts and preloads them, for deployments where clients may not load scripts.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::cmd;
use tokio::time::Instant;

use super::cluster::ClusterSurvey;
use super::config::Deployment;
use super::connecting_error;
use super::connection::sharding::PROBE;
use super::connection::{Connection, admin};
use super::inspect::INSPECT;
use super::reply::text;
use crate::backend::recipes::calls::RENEW;
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::Script;
use crate::engine::{Cause, StepError, all_specs};
use crate::error::Error;

/// All scripts, without duplicates.
pub(super) fn all() -> Vec<&'static Script> {
    let mut scripts = vec![&INSPECT, &PROBE, &RENEW];
    for script in all_specs().flat_map(|spec| calls_of(spec).scripts()) {
        if scripts.iter().all(|known| known.name() != script.name()) {
            scripts.push(script);
        }
    }
    scripts
}

/// Time limit for loading all scripts into one server.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// A Lua script that keepers run on the server.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LuaScript {
    /// Object and step, such as `mutex/acquire`. The suffix `sharded` marks the variant for sharded pub/sub.
    pub name: String,
    /// The SHA-1 hash of the source, as passed to `EVALSHA`.
    pub hash: String,
    /// The Lua source.
    pub text: String,
}

impl fmt::Debug for LuaScript {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LuaScript")
            .field("name", &self.name)
            .field("hash", &self.hash)
            .finish_non_exhaustive()
    }
}

/// Returns all scripts of this version of the library.
///
/// An administrator loads them where keepers may not: see
/// [`KeeperBuilder::load_scripts`](crate::KeeperBuilder::load_scripts).
///
/// ```
/// let scripts = lockkeeper::redis::scripts();
/// assert!(scripts.iter().any(|script| script.name == "mutex/acquire" && script.hash.len() == 40));
/// ```
#[must_use]
pub fn scripts() -> Vec<LuaScript> {
    let describe = |name: String, (text, hash): (&str, &str)| LuaScript {
        name,
        hash: hash.to_owned(),
        text: text.to_owned(),
    };
    let mut scripts = Vec::new();
    for script in all() {
        let (plain, sharded) = (script.variant(false), script.variant(true));
        scripts.push(describe(script.name().to_owned(), plain));
        if sharded != plain {
            scripts.push(describe(format!("{} sharded", script.name()), sharded));
        }
    }
    scripts
}

/// The address of each server, and whether it has the scripts now.
type LoadResults = Vec<(String, Result<(), Error>)>;

/// Loads all [`scripts`] into each master and its connected replicas.
///
/// The future is boxed so that it is compiled here, and not again in each crate that awaits it.
#[inline(never)]
pub(crate) fn load_scripts(mut deployment: Deployment) -> BoxFuture<'static, Result<LoadResults, Error>> {
    Box::pin(async move {
        let masters = match &deployment {
            Deployment::Cluster(seeds) => ClusterSurvey::of(seeds).await?.masters,
            _ => deployment.nodes().to_vec(),
        };
        let mut results = Vec::new();
        for node in masters {
            match admin::connect(node.clone()).await {
                Ok(master) => {
                    results.push((master.endpoint.config.server(), load_into(&master).await));
                    for replica in admin::replicas(&master).await {
                        let server = replica.server();
                        results.push((server, async { load_into(&admin::connect(replica).await?).await }.await));
                    }
                }
                Err(error) if node.has_sentinels() => return Err(error),
                Err(error) => results.push((node.server(), Err(error))),
            }
        }
        Ok(results)
    })
}

async fn load_into(connection: &Connection) -> Result<(), Error> {
    let began = Instant::now();
    for script in scripts() {
        let limit = LOAD_TIMEOUT.saturating_sub(began.elapsed());
        let reply = admin::request(connection, cmd("SCRIPT").arg("LOAD").arg(&script.text), limit).await?;
        if text(&reply) != Some(&script.hash) {
            let detail = "SCRIPT LOAD returned an unexpected hash: a proxy may be modifying the scripts".to_owned();
            return Err(connecting_error(StepError::none(Cause::Unreachable(detail))));
        }
    }
    Ok(())
}
