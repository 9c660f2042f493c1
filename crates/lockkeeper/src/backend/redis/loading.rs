//! Lists the Lua scripts and preloads them, for deployments where clients may not load scripts.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::cmd;
use tokio::time::Instant;

use super::cluster::ClusterSurvey;
use super::config::RedisConfig;
use super::connection::Connection;
use super::connection::quarantine::QUARANTINE_SCRIPT;
use super::connection::sharding::PROBE;
use super::inspect::INSPECT;
use super::replicas::replicas;
use super::reply::text;
use super::{admin, connecting_error};
use crate::backend::recipes::calls::RENEW;
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::Script;
use crate::engine::{Cause, StepError, all_specs};
use crate::error::Error;

/// All scripts, without duplicates.
pub(super) fn all() -> Vec<&'static Script> {
    let mut scripts = vec![&INSPECT, &PROBE, &QUARANTINE_SCRIPT, &RENEW];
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
/// An administrator loads them where keepers may not: see [`RedisConfig::preloaded_scripts`].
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

/// Loads all [`scripts`] into one server, and returns them.
///
/// A server loses its scripts when it restarts, and a promoted replica never had them. [`load_scripts_everywhere`]
/// covers a whole deployment. Must be called on a tokio runtime.
///
/// # Errors
/// Those of [`Keeper::connect`](crate::Keeper::connect); [`Error::Refused`] if the user may not run `SCRIPT LOAD`.
///
/// # Cancelling
/// Some scripts may have been loaded.
pub async fn load_scripts(config: RedisConfig) -> Result<Vec<LuaScript>, Error> {
    load_server(config).await
}

/// The result of loading the scripts into one server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// The server's address, without credentials.
    pub server: String,
    /// Why loading failed, or `None` if it succeeded.
    pub error: Option<Error>,
}

/// Loads all [`scripts`] into every server of a deployment.
///
/// `nodes` comes from [`RedisConfig::all_from_url`]. The scripts go to each master, including all masters of a cluster,
/// and to its connected replicas. A failure on one server does not stop the others. Must be called on a tokio runtime.
///
/// # Errors
/// Those of [`Keeper::connect`](crate::Keeper::connect), if the master behind sentinels or all given nodes of a cluster
/// are unreachable.
///
/// # Cancelling
/// Some scripts may have been loaded.
///
/// ```no_run
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::redis::{RedisConfig, load_scripts_everywhere};
///
/// let nodes = RedisConfig::all_from_url("redis+sentinel://one.example,two.example,three.example/the-master")?;
/// for loaded in load_scripts_everywhere(nodes).await? {
///     println!("{}: {:?}", loaded.server, loaded.error);
/// }
/// # Ok(()) }
/// ```
pub async fn load_scripts_everywhere(nodes: Vec<RedisConfig>) -> Result<Vec<Loaded>, Error> {
    load_deployment(nodes).await
}

// The next two futures are boxed so that they are compiled here, and not again in each crate that awaits them.

#[inline(never)]
fn load_server(config: RedisConfig) -> BoxFuture<'static, Result<Vec<LuaScript>, Error>> {
    Box::pin(async move { load_into(&admin::connect(config).await?).await })
}

#[inline(never)]
fn load_deployment(mut nodes: Vec<RedisConfig>) -> BoxFuture<'static, Result<Vec<Loaded>, Error>> {
    Box::pin(async move {
        if nodes.iter().any(|node| node.of_cluster) {
            nodes = ClusterSurvey::of(&nodes).await?.masters;
        }
        let mut results = Vec::new();
        let mut report = |server, error| results.push(Loaded { server, error });
        for node in nodes {
            match admin::connect(node.clone()).await {
                Ok(master) => {
                    report(master.endpoint.config.server(), load_into(&master).await.err());
                    for replica in replicas(&master).await {
                        report(replica.server(), load_server(replica).await.err());
                    }
                }
                Err(error) if node.has_sentinels() => return Err(error),
                Err(error) => report(node.server(), Some(error)),
            }
        }
        Ok(results)
    })
}

async fn load_into(connection: &Connection) -> Result<Vec<LuaScript>, Error> {
    let began = Instant::now();
    let scripts = scripts();
    for script in &scripts {
        let limit = LOAD_TIMEOUT.saturating_sub(began.elapsed());
        let reply = admin::request(connection, cmd("SCRIPT").arg("LOAD").arg(&script.text), limit).await?;
        if text(&reply) != Some(&script.hash) {
            let detail = "SCRIPT LOAD returned an unexpected hash: a proxy may be modifying the scripts".to_owned();
            return Err(connecting_error(StepError::none(Cause::Unreachable(detail))));
        }
    }
    Ok(scripts)
}
