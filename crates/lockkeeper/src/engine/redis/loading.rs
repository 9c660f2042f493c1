//! The scripts for an administrator: what there is, and loading all of it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use tokio::time::Instant;

use super::cluster::Survey;
use super::config::RedisConfig;
use super::connecting_error;
use super::connection::Connection;
use super::connection::quarantine::QUARANTINE_SCRIPT;
use super::inspect::INSPECT;
use super::replicas::replicas;
use super::server::Server;
use crate::base::clock::SystemClock;
use crate::engine::object::all_specs;
use crate::engine::object::calls::RENEW;
use crate::engine::object::calls_of;
use crate::engine::script::Script;
use crate::engine::{Cause, StepError};
use crate::error::Error;

/// All scripts, each once.
pub(super) fn all() -> Vec<&'static Script> {
    let mut scripts = vec![&*INSPECT, &*QUARANTINE_SCRIPT, &*RENEW];
    for script in all_specs().flat_map(|spec| calls_of(spec).scripts()) {
        if scripts.iter().all(|known| known.name() != script.name()) {
            scripts.push(script);
        }
    }
    scripts
}

/// How long loading all scripts may take.
const LOADING: Duration = Duration::from_secs(10);

/// One of the scripts that keepers run on their server.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LuaScript {
    /// The object and the step; `sharded` behind it is what runs on a cluster whose messages stay within their shard.
    pub name: String,
    /// The hash by which it is called: of its text by SHA-1, as the server makes it.
    pub hash: String,
    /// Its text.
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

/// All scripts of this version, which an administrator loads where keepers may not; see
/// [`RedisConfig::preloaded_scripts`].
///
/// ```
/// let scripts = lockkeeper::redis::scripts();
/// assert!(scripts.iter().any(|script| script.name == "mutex/acquire" && script.hash.len() == 40));
/// ```
#[must_use]
pub fn scripts() -> Vec<LuaScript> {
    let of = |name: String, (text, hash): (&str, &str)| LuaScript {
        name,
        hash: hash.to_owned(),
        text: text.to_owned(),
    };
    all()
        .into_iter()
        .flat_map(|script| {
            let (plain, sharded) = script.texts();
            let sharded = (sharded != plain).then(|| of(format!("{} sharded", script.name()), sharded));
            [Some(of(script.name().to_owned(), plain)), sharded]
                .into_iter()
                .flatten()
        })
        .collect()
}

/// Loads all [`scripts`] into one server, as a user who may. A server forgets them when it restarts, and a replica that takes over never had
/// them: [`load_scripts_everywhere`] covers a whole deployment.
///
/// Must be called on a runtime of tokio's.
///
/// # Errors
/// Those of [`Keeper::connect`](crate::Keeper::connect); [`Error::Refused`] if this user may not load scripts.
///
/// # Cancelling
/// Some scripts may have been loaded.
pub async fn load_scripts(config: RedisConfig) -> Result<Vec<LuaScript>, Error> {
    load_into(&open(config).await?).await
}

/// What came of loading the scripts into one server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded {
    /// Its address, without credentials.
    pub server: String,
    /// Why they are not there, if so.
    pub error: Option<Error>,
}

/// Loads all [`scripts`] into every server of one deployment, as [`RedisConfig::all_from_url`] tells it: into each master, all those of a cluster
/// included, and into the replicas that follow it now and may take its place. One that fails does not keep them from the others.
///
/// Must be called on a runtime of tokio's.
///
/// # Errors
/// Those of [`Keeper::connect`](crate::Keeper::connect), if no master is found behind sentinels, or none of the nodes of a cluster answers.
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
    let masters = if nodes.iter().any(|node| node.of_cluster) {
        Survey::of(&nodes).await?.masters
    } else {
        nodes
    };
    let mut all = Vec::new();
    for master in masters {
        let is_named_by_sentinels = master.has_sentinels();
        let server = master.server();
        let connection = match open(master).await {
            Ok(connection) => connection,
            Err(error) if is_named_by_sentinels => return Err(error),
            Err(error) => {
                all.push(Loaded {
                    server,
                    error: Some(error),
                });
                continue;
            }
        };
        all.push(Loaded {
            server: connection.endpoint.config.server(),
            error: load_into(&connection).await.err(),
        });
        for replica in replicas(&connection).await {
            all.push(Loaded {
                server: replica.server(),
                error: load_scripts(replica).await.err(),
            });
        }
    }
    Ok(all)
}

async fn open(mut config: RedisConfig) -> Result<Connection, Error> {
    // Loading must not begin one.
    config.quarantine = None;
    let node = Arc::new(Server::new(config, Arc::new(SystemClock))?);
    Connection::open(&node).await.map_err(connecting_error)
}

async fn load_into(connection: &Connection) -> Result<Vec<LuaScript>, Error> {
    let until = Instant::now() + LOADING;
    let scripts = scripts();
    for script in &scripts {
        let command = redis::cmd("SCRIPT").arg("LOAD").arg(&script.text).to_owned();
        let reply = connection
            .request(&command, until)
            .await
            .map_err(|failure| connecting_error(failure))?;
        if !matches!(&reply, Value::BulkString(hash) if hash == script.hash.as_bytes()) {
            let told = "the server gave a script another hash: something between changes what is sent".to_owned();
            return Err(connecting_error(StepError::none(Cause::Unreachable(told))));
        }
    }
    Ok(scripts)
}
