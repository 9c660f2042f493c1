//! The doctor: reads the servers' settings, and tries on them what the library promises.
//!
//! `redis` and `session` check the settings. The [`trials`] use the ordinary objects, so they are the same on every
//! deployment. Both write into the [`report`]. No other module depends on this one.

#[cfg(feature = "redis")]
pub(crate) mod redis;
pub(crate) mod report;
#[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
mod session;
mod trials;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use self::report::{Diagnosis, Findings};
use self::trials::TrialPlan;
use crate::base::name::Name;
use crate::base::per_server::PerServer;
use crate::base::process::ProcessId;
use crate::error::Error;
use crate::keeper::{KeeperBuilder, StoreUrl};

impl KeeperBuilder {
    /// Tries each object on the deployment at `url`, and checks which guarantee its settings give.
    ///
    /// The first diagnosis covers the whole deployment and has the [trials](Diagnosis::trials). One for each master or
    /// member follows, if there are several. This takes a few seconds. Must be called on a tokio runtime.
    ///
    /// The trials add a random suffix to `name`, so pass a name that the user may use. The URL's `prefix` applies to it.
    /// All that they store is removed or expires. Without a name there are no trials. The time limits of the checks and
    /// trials follow the URL's `connect-limit` and `response-limit`.
    ///
    /// On PostgreSQL this never installs or migrates the schema. If a keeper would have to, or if this role cannot lock,
    /// there are no trials, and the finding `trials-skipped` says why.
    ///
    /// This needs the cargo feature `doctor`.
    ///
    /// # Errors
    /// [`Error::Invalid`], and those of [`connect`](Self::connect). If the URL names several servers, an unreachable
    /// one is a finding, not an error.
    ///
    /// # Cancelling
    /// The trials continue in a task of the current runtime, and then clean up.
    ///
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
        let url = StoreUrl::parse(url)?;
        let mut plan = None;
        if let Some(name) = name {
            let prefix = format!("{}:doctor-{}:", Name::new(name)?.as_str(), ProcessId::random());
            let (builder, url) = (builder.clone(), url.clone());
            plan = Some(TrialPlan { builder, url, prefix });
        }
        let (mut diagnoses, trying) = match url.has_sessions() {
            #[cfg(feature = "redis")]
            false => on_redis(&builder, &url, plan).await,
            #[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
            true => on_sessions(builder, &url, plan).await,
            #[allow(unreachable_patterns, reason = "it depends on the features")]
            _ => Err::<Prepared, _>(Error::Closed),
        }?;
        if let Some(trying) = trying {
            let (trials, access) = tokio::spawn(trying).await.map_err(|_| Error::Closed)?;
            let whole = &mut diagnoses[0];
            let mut out = Findings(std::mem::take(&mut whole.findings));
            trials::judge(&trials, &access, &mut out);
            (whole.trials, whole.findings) = (trials, out.0);
        }
        Ok(diagnoses)
    })
}

/// The diagnoses of the settings, and the trials, which have not started.
type Prepared = (
    Vec<Diagnosis>,
    Option<BoxFuture<'static, (Vec<report::Trial>, trials::Access)>>,
);

#[cfg(feature = "redis")]
async fn on_redis(builder: &KeeperBuilder, url: &StoreUrl, plan: Option<TrialPlan>) -> Result<Prepared, Error> {
    let mut deployment = builder.redis_deployment(crate::backend::redis::Deployment::from_url(url.reveal())?)?;
    if let Some(plan) = &plan {
        deployment.prefix().name(&plan.longest_name())?;
    }
    let (diagnoses, masters) = redis::diagnose(deployment).await?;
    let run = |plan: TrialPlan| async move {
        let access = masters.check_access(&plan.name("commands")).await;
        let names = trials::LEAVING_KEYS.map(|trial| plan.name(trial));
        (plan.run(&access, masters.sweep(&names).boxed()).await, access)
    };
    Ok((diagnoses, plan.map(|plan| run(plan).boxed())))
}

#[cfg(any(feature = "etcd", feature = "postgres", feature = "zookeeper"))]
async fn on_sessions(builder: KeeperBuilder, url: &StoreUrl, plan: Option<TrialPlan>) -> Result<Prepared, Error> {
    if let Some(plan) = &plan {
        Name::new(&plan.longest_name())?;
    }
    let (diagnoses, allows_trials) = session::diagnose(builder, url.reveal()).await?;
    let plan = plan.filter(|_| allows_trials);
    let run = |plan: TrialPlan| async move {
        let access = trials::Access::default();
        (plan.run(&access, Box::pin(async { Ok(()) })).await, access)
    };
    Ok((diagnoses, plan.map(|plan| run(plan).boxed())))
}
