//! Lists all Lua scripts, and loads them into the servers in advance.
//!
//! A keeper normally loads a script when the server reports it missing. But some deployments forbid their clients to
//! load scripts. An administrator then loads them with the CLI, or with `KeeperBuilder::load_scripts`.

use std::fmt;

use futures_util::future::{BoxFuture, FutureExt, select_ok};
use redis::cmd;

use super::cluster::map::SlotMap;
use super::config::Deployment;
use super::connection::admin::AdminConnection;
use super::connection::sharding::PROBE;
use super::inspect::INSPECT;
use crate::backend::recipes::calls::RENEW;
use crate::backend::recipes::calls_of;
use crate::backend::recipes::script::{PubSubKind, Script, ScriptText};
use crate::engine::all_specs;
use crate::error::{Error, Refusal};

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

/// A Lua script that keepers run on the server.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LuaScript {
    /// The object and the step, such as `mutex/acquire`.
    ///
    /// A script that uses pub/sub has a second variant for sharded pub/sub, with a name like `mutex/release sharded`.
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
/// If keepers are not allowed to load scripts, an administrator must load these in advance. See
/// [`KeeperBuilder::load_scripts`](crate::KeeperBuilder::load_scripts).
///
/// # Examples
/// ```
/// let scripts = lockkeeper::redis::scripts();
/// assert!(scripts.iter().any(|script| script.name == "mutex/acquire" && script.hash.len() == 40));
/// ```
#[must_use]
pub fn scripts() -> Vec<LuaScript> {
    let describe = |name: String, text: &ScriptText| LuaScript {
        name,
        hash: text.hash.clone(),
        text: text.source.clone(),
    };

    let mut scripts = Vec::new();
    for script in all() {
        let plain = script.text(PubSubKind::Ordinary);
        let sharded = script.text(PubSubKind::Sharded);
        scripts.push(describe(script.name().to_owned(), plain));
        if sharded != plain {
            scripts.push(describe(format!("{} sharded", script.name()), sharded));
        }
    }
    scripts
}

/// The outcome of [`load_scripts`](crate::KeeperBuilder::load_scripts) on one server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ScriptLoad {
    /// The server's address, or `the replicas of ADDRESS` if that master's replicas could not be listed.
    pub server: String,
    /// `Ok` if the server now has all scripts.
    pub result: Result<(), Error>,
}

/// Loads all [`scripts`] into each master and its connected replicas.
///
/// The replicas get them too, because a failover may promote one. A server that fails is reported in the results, and
/// does not stop the others. The call as a whole fails only if it cannot find the masters of a cluster, or cannot reach
/// the master behind sentinels.
#[inline]
pub(crate) fn load_scripts(mut deployment: Deployment) -> BoxFuture<'static, Result<Vec<ScriptLoad>, Error>> {
    Box::pin(async move {
        let masters = match &deployment {
            Deployment::Cluster(seeds) => {
                // The URL lists only some nodes, the seeds. Ask them all for the map of slots, which has the addresses
                // of all masters, and use the first reply.
                let masters = |seed| async move { Ok(SlotMap::read(seed).await?.masters_like(seed)) }.boxed();
                select_ok::<Vec<BoxFuture<'_, Result<_, Error>>>>(seeds.iter().map(masters).collect())
                    .await?
                    .0
            }
            _ => deployment.nodes().to_vec(),
        };

        let mut results = Vec::new();
        for node in masters {
            match AdminConnection::open(&node).await {
                Ok(master) => {
                    results.push(ScriptLoad {
                        server: master.peer().server(),
                        result: load_into(&master).await,
                    });
                    results.extend(load_into_replicas(&master).await);
                }
                // Behind sentinels, the URL has no address of a server. So there is none under which the results could
                // list this error, and no other master to continue with.
                Err(error) if node.has_sentinels() => return Err(error),
                Err(error) => results.push(ScriptLoad {
                    server: node.server(),
                    result: Err(error),
                }),
            }
        }
        Ok(results)
    })
}

async fn load_into_replicas(master: &AdminConnection) -> Vec<ScriptLoad> {
    let replicas = match master.replicas().await {
        Ok(replicas) => replicas,
        // Some managed services and proxies lack `ROLE`, and no permission would change that.
        Err(Error::Refused { refusal, .. }) if refusal != Refusal::Permission => Vec::new(),
        Err(error) => {
            return vec![ScriptLoad {
                server: format!("the replicas of {}", master.peer().server()),
                result: Err(error),
            }];
        }
    };

    let mut results = Vec::new();
    for replica in replicas {
        let result = async { load_into(&AdminConnection::open(&replica).await?).await }.await;
        results.push(ScriptLoad {
            server: replica.server(),
            result,
        });
    }
    results
}

async fn load_into(connection: &AdminConnection) -> Result<(), Error> {
    for script in scripts() {
        connection.request(cmd("SCRIPT").arg("LOAD").arg(&script.text)).await?;
    }
    Ok(())
}
