//! The doctor for Kubernetes, which checks what the service account may do with the Leases of its namespace.
//!
//! The trials hold no real election. That would create a Lease, which an account with only the permissions for
//! elections could not delete afterwards. So the trials send each kind of request separately, and the write as a dry
//! run.

use std::time::Duration;

use super::report::Severity::{Note, Serious};
use super::report::{Diagnosis, Findings, Guarantee, Trial, Verdict};
use crate::backend::kubernetes::api::{ApiClient, LeasePage, RequestOptions};
use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::lease::check_name;
use crate::base::name::Name;
use crate::base::task::run_on;
use crate::engine::{Cause, StepError};
use crate::error::{Error, Refusal};
use crate::keeper::KeeperBuilder;

const GUARANTEE: Guarantee = Guarantee {
    id: "P14",
    deployment: "Kubernetes, for elections only",
    promise: "there is one leader until its deadline, across any restart or failover of the API server",
    breaks: "deleting the Lease, removing its holder, or restoring the cluster's etcd from a backup",
};

/// Diagnoses the namespace. The trials use the Lease `name`, and do not change it. Without a name there are no trials.
pub(super) async fn diagnose(
    builder: KeeperBuilder,
    config: KubernetesConfig,
    name: Option<&str>,
) -> Result<Diagnosis, Error> {
    let name = name.map(Name::new).transpose()?;
    if let Some(name) = &name {
        check_name(name)?;
    }

    let server = config.address();
    let timeout = config.options.round_trip_timeout();
    let (keeper, engine) = builder.build_on_kubernetes(config)?;

    let diagnosing = async move {
        let api = &engine.client.api;
        let version = api.server_version(timeout).await?;
        let version = format!("Kubernetes {}", version.as_deref().unwrap_or("of an unknown version"));

        let mut out = Findings::default();
        let trials = match name {
            Some(name) => run_trials(api, name.as_str(), timeout, &mut out).await,
            None => Vec::new(),
        };
        Ok(Diagnosis {
            trials,
            ..Diagnosis::new(server, version, Some(GUARANTEE), out)
        })
    };

    // `run_on` fails only if the keeper's thread has stopped.
    let diagnosis = run_on(keeper.core.executor.handle(), diagnosing).await;
    let diagnosis = diagnosis.map_err(|_| Error::Closed)?;
    diagnosis.map_err(|error: StepError| error.into_nameless_error("connecting"))
}

async fn run_trials(api: &ApiClient, name: &str, timeout: Duration, out: &mut Findings) -> Vec<Trial> {
    let options = || RequestOptions::within(timeout);
    let read_and_write = async {
        api.get(name, options()).await?;
        api.check_write(name, options()).await
    };
    let election = trial(
        "election",
        "read the Lease, and wrote it as a dry run",
        read_and_write.await,
    );
    let watch = trial("watch", "started a watch", api.watch(name, options()).await.map(drop));
    let list = trial(
        "list",
        "listed the Leases",
        api.list_held(LeasePage::default(), options()).await.map(drop),
    );

    match election.verdict {
        Verdict::Works => {}
        Verdict::Forbidden => out
            .add(Serious, "permissions", "this account may not take part in the election")
            .why("A service would get the same error.")
            .remedy("Grant get, create and update on leases. If the Role is limited to one name, pass it (--name)."),
        _ => out
            .add(Serious, "cannot-lock", "this trial failed: election")
            .why("A service would get the same error.")
            .remedy("See the cause above."),
    }

    if watch.verdict != Verdict::Works {
        out.add(Note, "no-signals", "this account cannot watch the Lease")
            .why("Candidates poll once a second instead, and take over up to two seconds later.")
            .remedy("Grant watch on leases.");
    }

    if list.verdict != Verdict::Works {
        out.add(Note, "no-listing", "this account cannot list Leases")
            .why("Elections work, but scans and the commands ls, watch and console do not.")
            .remedy("If you need those, grant list on leases, without resourceNames.");
    }

    vec![election, watch, list]
}

/// Converts the result of a request into a [`Trial`]. `success` is its detail if the request has worked.
fn trial(what: &'static str, success: &str, result: Result<(), StepError>) -> Trial {
    let (verdict, detail) = match result {
        Ok(()) => (Verdict::Works, success.to_owned()),
        Err(error) => match error.cause {
            Cause::Refused(Refusal::Permission, detail) => (Verdict::Forbidden, detail),
            _ => (Verdict::Fails, error.into_nameless_error("diagnosing").to_string()),
        },
    };
    Trial { what, verdict, detail }
}
