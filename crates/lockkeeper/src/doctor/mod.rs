//! The results of [`KeeperBuilder::diagnose`], which reports how safe locks are on a deployment. The CLI prints them as
//! `lockkeeper doctor`.
//!
//! A [`Diagnosis`] has three kinds of results:
//!
//! - The [`Guarantee`] is the row of the [guide's table](crate::guide::failover) that applies to the deployment.
//! - A [`Finding`] is a problem or an observation, with its consequence and its remedy.
//! - A [`Trial`] exercises a feature, such as a mutex, and reports whether it works.

// `redis` and `session` check the servers' settings. The `trials` then use an ordinary mutex, so they are the same for
// all those stores. Kubernetes has no mutex, and so has trials of its own.

#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "redis")]
pub(crate) mod redis;
pub(crate) mod report;
#[cfg(feature = "__sessions")]
mod session;
mod trials;

use futures_util::future::BoxFuture;

pub use self::report::{Diagnosis, Finding, Guarantee, Severity, Trial, Verdict};
use self::report::{Findings, SettingsReport};
#[cfg(feature = "redis")]
use crate::backend::redis::Deployment;
use crate::base::name::Name;
use crate::base::per_server::PerServer;
use crate::base::process::ProcessId;
use crate::error::Error;
use crate::keeper::KeeperBuilder;
use crate::keeper::config::StoreConfig;

/// How many names the trials use. If the address is that of a proxy in front of several shards, this many names are
/// likely to reach more than one shard.
const TRIAL_NAMES: usize = 8;

impl KeeperBuilder {
    /// Tests a mutex on the deployment at `url`, and checks which guarantee its settings provide.
    ///
    /// The first diagnosis covers the whole deployment and contains the [trials](Diagnosis::trials). If there are
    /// several masters or members, a diagnosis of each follows. Must be called on a tokio runtime.
    ///
    /// The trials add a random suffix to `name`, so pass a name for which the server's user has permissions. The URL's
    /// `prefix` applies to it. The trials' locks are removed or expire. Without a name there are no trials. The
    /// timeouts of the checks and trials follow the URL's `connect-timeout` and `response-timeout`.
    ///
    /// Except on Kubernetes, it also tries each server on another machine without credentials, which changes nothing.
    /// The server may log that attempt.
    ///
    /// On PostgreSQL this never installs or migrates the schema. If a keeper would first have to do so, or if this role
    /// cannot lock, there are no trials, and the `trials-skipped` finding explains why. Nor does it write anything to a
    /// [logical subscriber](crate::guide::maintenance#logical-replication) whose subscription is enabled.
    ///
    /// On Kubernetes the trials use `name` itself, and change nothing. They check the permissions for that election.
    ///
    /// This needs the `doctor` feature.
    ///
    /// # Errors
    /// [`Error::Invalid`], and the errors of [`connect`](Self::connect). An unreachable node of a quorum, or member of
    /// etcd or ZooKeeper, is a finding instead. So is a master of a cluster, if another node replies.
    ///
    /// # Cancel safety
    /// Any locks acquired by the trials are released in the background.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example() -> Result<(), lockkeeper::Error> {
    /// let diagnoses = lockkeeper::Keeper::builder().diagnose("etcd://one,two,three", Some("shop:order")).await?;
    /// for trial in &diagnoses[0].trials {
    ///     println!("{}: {} ({})", trial.what, trial.verdict.as_str(), trial.detail);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn diagnose(self, url: &str, name: Option<&str>) -> Result<PerServer<Diagnosis>, Error> {
        diagnose(self, url, name).await.map(PerServer)
    }
}

fn diagnose<'a>(
    builder: KeeperBuilder,
    url: &'a str,
    name: Option<&'a str>,
) -> BoxFuture<'a, Result<Vec<Diagnosis>, Error>> {
    Box::pin(async move {
        let config = StoreConfig::from_url(url)?;
        let mut names = Vec::new();
        if let Some(name) = name {
            let start = format!("{}:doctor-{}", Name::new(name)?.as_str(), ProcessId::random());
            names.extend((0..TRIAL_NAMES).map(|number| format!("{start}:{number}")));
            // The suffix may have made the names too long.
            Name::new(&names[0])?;
        }

        let SettingsReport {
            mut diagnoses,
            allows_trials,
        } = match config.clone() {
            #[cfg(feature = "redis")]
            StoreConfig::Redis(deployment) => on_redis(&builder, deployment, names.first()).await,
            #[cfg(feature = "etcd")]
            StoreConfig::Etcd(config) => session::on_etcd(builder.clone(), config).await,
            #[cfg(feature = "zookeeper")]
            StoreConfig::ZooKeeper(config) => session::on_zookeeper(builder.clone(), config).await,
            #[cfg(feature = "postgres")]
            StoreConfig::Postgres(config) => session::on_postgres(builder.clone(), config).await,
            // It has no mutexes, and makes a trial of its own.
            #[cfg(feature = "kubernetes")]
            StoreConfig::Kubernetes(config) => Ok(SettingsReport {
                diagnoses: vec![kubernetes::diagnose(builder.clone(), config, name).await?],
                allows_trials: false,
            }),
        }?;

        if allows_trials && !names.is_empty() {
            let mut out = Findings::default();
            diagnoses[0].trials = trials::run(builder, config, &names, &mut out).await;
            diagnoses[0].add(out);
        }
        Ok(diagnoses)
    })
}

/// Checks the settings of a Redis deployment. With a `name`, it also finds the commands that the user may not run.
#[cfg(feature = "redis")]
async fn on_redis(
    builder: &KeeperBuilder,
    deployment: Deployment,
    name: Option<&String>,
) -> Result<SettingsReport, Error> {
    let mut deployment = builder.redis_deployment(deployment)?;
    let name = name
        .map(|name| deployment.prefix().name(&format!("{name}:commands")))
        .transpose()?;

    let redis::Diagnosed { mut diagnoses, masters } = redis::diagnose(deployment).await?;
    if let Some(name) = name {
        // The check may create a key, and deletes it at the end. It runs as a task, so that cancelling the caller
        // cannot leave that key behind.
        let checked = tokio::spawn(masters.check_commands(name)).await;
        diagnoses[0].add(checked.map_err(|_| Error::Closed)?);
    }

    Ok(SettingsReport {
        diagnoses,
        allows_trials: true,
    })
}
