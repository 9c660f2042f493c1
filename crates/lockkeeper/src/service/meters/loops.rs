//! The metrics of `repeat`, `lead` and `stand`. A program has few such loops, so these carry the name as a label.
//!
//! Their events are rare, so each looks its metric up in the current recorder.

#![cfg_attr(not(feature = "metrics-0_25"), allow(dead_code, unused_variables))]

use std::time::{SystemTime, UNIX_EPOCH};

use crate::base::name::Name;
use crate::base::schedule::length;

/// How a run of a job has ended.
#[derive(Clone, Copy)]
pub(crate) enum RunResult {
    Succeeded,
    Failed,
    /// The work was cancelled through no fault of its own.
    Interrupted,
    /// The work has succeeded, but its mark was not confirmed.
    Unrecorded,
}

impl RunResult {
    const ALL: [Self; 4] = [Self::Succeeded, Self::Failed, Self::Interrupted, Self::Unrecorded];

    const fn label(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Interrupted => "interrupted",
            Self::Unrecorded => "unrecorded",
        }
    }
}

pub(crate) struct JobMeters(Name);

impl JobMeters {
    /// Starts the counters at zero. Prometheus sees no increase in a series that begins at one.
    pub(crate) fn new(name: &Name) -> Self {
        let meters = Self(name.clone());
        for result in RunResult::ALL {
            meters.add_runs(result, 0);
        }
        meters.set_failed_tries(0);
        meters
    }

    pub(crate) fn count(&self, result: RunResult) {
        self.add_runs(result, 1);
    }

    pub(crate) fn set_mark(&self, mark: SystemTime) {
        let name = self.0.to_string();
        let unix_time = length(&(UNIX_EPOCH..mark));
        #[cfg(feature = "metrics-0_25")]
        metrics::gauge!("lockkeeper_job_mark_timestamp_seconds", "name" => name).set(unix_time);
    }

    /// Sets the first scheduled time that is not known to be done.
    pub(crate) fn set_due(&self, due: SystemTime) {
        self.set_due_seconds(length(&(UNIX_EPOCH..due)).as_secs_f64());
    }

    fn set_due_seconds(&self, unix_time: f64) {
        let name = self.0.to_string();
        #[cfg(feature = "metrics-0_25")]
        metrics::gauge!("lockkeeper_job_due_timestamp_seconds", "name" => name).set(unix_time);
    }

    pub(crate) fn set_failed_tries(&self, count: u32) {
        let name = self.0.to_string();
        #[cfg(feature = "metrics-0_25")]
        metrics::gauge!("lockkeeper_job_failed_tries", "name" => name).set(count);
    }

    fn add_runs(&self, result: RunResult, count: u64) {
        let name = self.0.to_string();
        let result = result.label();
        #[cfg(feature = "metrics-0_25")]
        metrics::counter!("lockkeeper_job_runs_total", "name" => name, "result" => result).increment(count);
    }
}

impl Drop for JobMeters {
    /// No loop is left to update the gauges, so an alert on them would fire until the process ends.
    fn drop(&mut self) {
        self.set_due_seconds(f64::NAN);
        self.set_failed_tries(0);
    }
}

pub(crate) struct LeaderMeter(Name);

impl LeaderMeter {
    /// Registers the gauge, so that a standby reports zero.
    pub(crate) fn new(name: &Name) -> Self {
        let meter = Self(name.clone());
        #[cfg(feature = "metrics-0_25")]
        meter.gauge().increment(0);
        meter
    }

    /// Raises the gauge until `term` completes or is dropped. Other candidates of this process may share the gauge.
    pub(crate) async fn while_leading<T>(&self, term: impl Future<Output = T>) -> T {
        #[cfg(feature = "metrics-0_25")]
        let _leading = {
            let gauge = self.gauge();
            gauge.increment(1);
            std::mem::DropGuard::new((), move |()| gauge.decrement(1))
        };
        term.await
    }

    #[cfg(feature = "metrics-0_25")]
    fn gauge(&self) -> metrics::Gauge {
        metrics::gauge!("lockkeeper_leader", "name" => self.0.to_string())
    }
}
