//! The doctor's checks for the stores with sessions: etcd, ZooKeeper and PostgreSQL.
//!
//! This file builds a keeper for the store, and has the check that all three share, which opens a session.
//! [`consensus`] diagnoses etcd and ZooKeeper from what their members report. [`postgres`] diagnoses a primary and its
//! standbys.

#[cfg(any(feature = "etcd", feature = "zookeeper"))]
mod consensus;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use super::report::Severity::Note;
use super::report::{Findings, SettingsReport};
#[cfg(feature = "postgres")]
use crate::backend::postgres::PostgresConfig;
use crate::backend::session::SessionEngine;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::SessionFuture;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::task::run_on;
use crate::engine::{Engine, ProcessRequest, StepError};
use crate::error::Error;
use crate::keeper::session::SessionKeeper;
use crate::keeper::{Keeper, KeeperBuilder};

/// What the doctor has learned from opening a session.
struct SessionFacts {
    granted_timeout: Duration,
    findings: Findings,
}

#[cfg(feature = "etcd")]
pub(super) async fn on_etcd(builder: KeeperBuilder, config: SessionConfig) -> Result<SettingsReport, Error> {
    let SessionKeeper { keeper, engine, .. } = builder.build_on_etcd(config)?;
    let diagnosing = async move {
        let survey = |member| etcd::survey(&engine.config, member).boxed();
        let stranger = |member| etcd::admits_strangers(&engine.config, member).boxed();
        consensus::diagnose(&engine.config, survey, stranger, check_session(&engine).boxed()).await
    };
    diagnose(keeper, diagnosing.boxed()).await
}

#[cfg(feature = "zookeeper")]
pub(super) async fn on_zookeeper(builder: KeeperBuilder, config: SessionConfig) -> Result<SettingsReport, Error> {
    let SessionKeeper { keeper, engine, .. } = builder.build_on_zookeeper(config)?;
    let diagnosing = async move {
        let survey = |member| zookeeper::survey(&engine.config, member).boxed();
        let stranger = |member| zookeeper::admits_strangers(&engine.config, member).boxed();
        consensus::diagnose(&engine.config, survey, stranger, check_session(&engine).boxed()).await
    };
    diagnose(keeper, diagnosing.boxed()).await
}

#[cfg(feature = "postgres")]
pub(super) async fn on_postgres(builder: KeeperBuilder, config: PostgresConfig) -> Result<SettingsReport, Error> {
    let SessionKeeper {
        keeper,
        engine,
        ensemble,
    } = builder.build_on_postgres(config)?;
    let diagnosing = async move { postgres::diagnose(&ensemble, check_session(&engine).boxed()).await };
    diagnose(keeper, diagnosing.boxed()).await
}

/// Returns the diagnosis of the whole deployment, followed by those of its servers.
async fn diagnose(keeper: Keeper, diagnosing: SessionFuture<'static, SettingsReport>) -> Result<SettingsReport, Error> {
    // All requests of a session run on the keeper's thread.
    let diagnoses = run_on(keeper.core.executor.handle(), diagnosing).await;
    keeper.close().await;
    let diagnoses = diagnoses.map_err(|_| Error::Closed)?;
    diagnoses.map_err(|error| error.into_nameless_error("connecting"))
}

/// Opens a session for the default lease, and checks two things.
///
/// The servers should grant a session timeout that equals the lease. They should also have stored the process record.
async fn check_session(engine: &Arc<SessionEngine>) -> Result<SessionFacts, StepError> {
    let granted = engine.session(DEFAULT_LEASE).await?.proof().timeout;
    let mut out = Findings::default();
    if granted != DEFAULT_LEASE {
        let found = format!("a lease of {DEFAULT_LEASE:?} gets a session of {granted:?}");
        out.add(Note, "session-limits", &found)
            .why("A crashed holder blocks others for that long, and a longer outage ends every hold.")
            .remedy(
                "If that matters, change etcd's --election-timeout, or ZooKeeper's tickTime or session limits. Stop \
                 the keepers while ZooKeeper's members differ in those.",
            );
    }

    if let Some(id) = engine.process_record_id {
        // If the read fails, the process record counts as missing.
        let read = engine.processes(ProcessRequest::Read(id), engine.config.options.response_timeout);
        if read.await.unwrap_or_default().processes.is_empty() {
            out.add(Note, "no-process-record", "the record of this process was not stored")
                .why("Locks work, but their holders are shown without program, host and pid.")
                .remedy("Let this user read and write everything below the URL's path.");
        }
    }

    Ok(SessionFacts {
        granted_timeout: granted,
        findings: out,
    })
}
