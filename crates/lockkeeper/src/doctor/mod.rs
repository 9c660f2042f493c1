//! The doctor: reads the servers' settings, and tries on them what the library promises.
//!
//! The engines supply the settings. The trials use the ordinary objects, so they are the same on every deployment.
//! [`objects`] tries each object, [`services`] tries what all objects share, and [`bench`] has their common parts.

mod bench;
mod objects;
mod services;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join, join_all};

use self::bench::{Bench, judged};
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::diagnosis::Severity::{Note, Serious, Warning};
use crate::engine::diagnosis::{Diagnosis, Findings, Trial, Verdict};
use crate::error::Error;
use crate::keeper::KeeperBuilder;

/// The longest suffix that a trial adds to its prefix.
const MAX_SUFFIX_BYTES: usize = 24;

impl KeeperBuilder {
    /// Tries each object on the deployment at `url`, and checks which guarantee its settings give.
    ///
    /// The first diagnosis covers the whole deployment and has the [trials](Diagnosis::trials). One for each master or
    /// member follows, if there are several. This takes a few seconds. Must be called on a tokio runtime.
    ///
    /// The trials add a random suffix to `name`, so pass a name that the user may use. The URL's `prefix` applies to it.
    /// They remove all that they have stored. Without a name there are no trials.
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
    pub async fn diagnose(self, url: &str, name: Option<&str>) -> Result<Vec<Diagnosis>, Error> {
        diagnose(self, url, name).await
    }
}

fn diagnose<'a>(
    builder: KeeperBuilder,
    url: &'a str,
    name: Option<&'a str>,
) -> BoxFuture<'a, Result<Vec<Diagnosis>, Error>> {
    Box::pin(async move {
        let Some(name) = name else {
            return builder.check_settings(url).await;
        };
        let marker = format!("doctor-{}", ProcessId::random());
        let prefix = format!("{}:{marker}:", Name::new(name)?.as_str());
        let longest = prefix.clone() + &"x".repeat(MAX_SUFFIX_BYTES);
        KeeperBuilder::prefix_in(url)?.name(&longest)?;
        let mut diagnoses = builder.clone().check_settings(url).await?;
        let trials = tokio::spawn(try_all(builder, url.to_owned(), prefix, marker).boxed()).await;
        let whole = &mut diagnoses[0];
        whole.trials = trials.map_err(|_| Error::Closed)?;
        let mut out = Findings(std::mem::take(&mut whole.findings));
        judge(&whole.trials, &mut out);
        whole.findings = out.0;
        Ok(diagnoses)
    })
}

/// Runs all trials concurrently, and cleans up.
async fn try_all(builder: KeeperBuilder, url: String, prefix: String, marker: String) -> Vec<Trial> {
    let bench = match Bench::connect(builder, &url, prefix, marker).await {
        Ok(bench) => bench,
        Err(error) => return vec![judged("connecting", Err(error.into()))],
    };
    let (mut trials, shared) = join(join_all(objects::trials(&bench)), services::trials(&bench)).await;
    trials.extend(shared);
    trials.push(judged(services::CLEAN_UP, services::clean_up(&bench).await));
    trials
}

/// Adds the findings that follow from the trials.
fn judge(trials: &[Trial], out: &mut Findings) {
    use services::{CLEAN_UP, HEARTBEAT, LISTING, SIGNAL};

    let listed = |verdict, applies: &dyn Fn(&str) -> bool| {
        let found = trials
            .iter()
            .filter(|trial| trial.verdict == verdict && applies(trial.what));
        let names: Vec<_> = found.map(|trial| trial.what).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let is_optional = |what: &str| [LISTING, CLEAN_UP].contains(&what);
    if let Some(names) = listed(Verdict::Fails, &|what| !is_optional(what)) {
        out.add(Serious, "cannot-lock", &format!("these trials failed: {names}"))
            .why("A service would get the same errors.")
            .remedy("See the causes above, and the other findings. On Redis, ACL LOG names a missing permission.");
    }
    if let Some(names) = listed(Verdict::Fails, &is_optional) {
        out.add(Warning, "cannot-operate", &format!("these trials failed: {names}"))
            .why("Operators need a listing to find locks. Without the clean-up, keys of the trials stay for a while.")
            .remedy("See the causes above.");
    }
    let lacks_signals = listed(Verdict::Slow, &|what| [SIGNAL, HEARTBEAT].contains(&what)).is_some();
    if lacks_signals || trials.iter().any(|trial| trial.detail == objects::NOT_WOKEN) {
        out.add(Warning, "no-signals", "signals are missing or unreliable")
            .why("Waiters fall back to a timer, so they get a free lock up to 30 seconds late.")
            .remedy("Allow pub/sub and PING on Redis, or watches on etcd and ZooKeeper, also in any proxy.");
    }
    if let Some(names) = listed(Verdict::Forbidden, &|_| true) {
        let is_any_usable = listed(Verdict::Works, &|what| what != CLEAN_UP).or(listed(Verdict::Slow, &|_| true));
        let severity = if is_any_usable.is_some() { Note } else { Serious };
        out.add(severity, "permissions", &format!("this user may not use: {names}"))
            .why("A service needs the permissions of the objects that it uses, and of no others.")
            .remedy("Grant what the security guide lists. If the user may use only some names, pass one (--name).");
    }
}
