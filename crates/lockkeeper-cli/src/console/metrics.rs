//! `GET /metrics`: totals per pattern and the marks of jobs, in the text format of Prometheus.
//!
//! Each pattern and each job is one time series. Both come only from the command line, so neither a request nor a
//! lock's name can make the number of series grow.

use super::cache::Cache;
use crate::arguments::ConsoleArguments;
use crate::foreign::Foreign;
use crate::observation::{pause_after_scan, scan};
use crate::output::print_error;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use lockkeeper::{Error, Inspection, Keeper};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How long a scrape waits for the scans. Prometheus gives a scrape ten seconds by default.
const SCAN_WAIT: Duration = Duration::from_secs(5);

/// The totals of one scan.
#[derive(Clone, Debug)]
struct Totals {
    held: usize,
    waiters: usize,
    oldest_hold: Duration,
    is_truncated: bool,
    scanned: Instant,
}

impl Totals {
    fn of(objects: &[Inspection], is_truncated: bool) -> Self {
        let holders = objects.iter().flat_map(|object| &object.holders);
        Self {
            held: objects.iter().filter(|object| object.is_held()).count(),
            waiters: objects.iter().map(|object| object.waiting.len()).sum(),
            oldest_hold: holders.filter_map(|holder| holder.held_for).max().unwrap_or_default(),
            is_truncated,
            scanned: Instant::now(),
        }
    }
}

/// A gauge's name, its description, and the function that computes its value.
///
/// A failed scan has no totals. Its gauges are then left out, because zeros would make an outage look like an idle
/// server.
type Gauge = (&'static str, &'static str, fn(Option<&Totals>) -> Option<f64>);

const GAUGES: [Gauge; 6] = [
    (
        "lockkeeper_console_scan_success",
        "1 if the last scan succeeded",
        |totals| Some(totals.is_some().into()),
    ),
    (
        "lockkeeper_console_scan_truncated",
        "1 if more objects match than the limit allows",
        |totals| Some(totals?.is_truncated.into()),
    ),
    (
        "lockkeeper_console_scan_age_seconds",
        "time since the scan ended",
        |totals| Some(totals?.scanned.elapsed().as_secs_f64()),
    ),
    (
        "lockkeeper_console_held_locks",
        "objects with at least one holder",
        |totals| Some(totals?.held as f64),
    ),
    (
        "lockkeeper_console_waiters",
        "waiters that the server has on record",
        |totals| Some(totals?.waiters as f64),
    ),
    (
        "lockkeeper_console_oldest_hold_seconds",
        "age of the oldest hold whose start is known, or 0",
        |totals| Some(totals?.oldest_hold.as_secs_f64()),
    ),
];

/// The library's gauges have the same names, so one alert serves both.
const MARK_GAUGE: &str = "lockkeeper_job_mark_timestamp_seconds";
const TRIES_GAUGE: &str = "lockkeeper_job_failed_tries";

/// Responds to the scrapes of Prometheus.
#[derive(Debug)]
pub(super) struct Metrics {
    keeper: Keeper,
    patterns: BTreeSet<String>,
    limit: usize,
    foreign: Foreign,
    every: Duration,
    totals: Cache<BTreeMap<String, Totals>>,
    jobs: BTreeSet<String>,
    job_states: Cache<BTreeMap<String, Inspection>>,
}

impl Metrics {
    /// Validates the patterns. Sends no request.
    pub(super) fn new(keeper: &Keeper, arguments: &ConsoleArguments) -> Result<Arc<Self>, Error> {
        let mut patterns: BTreeSet<_> = arguments.metrics_patterns.iter().cloned().collect();
        if patterns.is_empty() {
            patterns.insert(arguments.pattern.clone());
        }
        for pattern in &patterns {
            drop(keeper.scan(pattern)?);
        }

        Ok(Arc::new(Self {
            keeper: keeper.clone(),
            patterns,
            limit: usize::try_from(arguments.limit).unwrap_or(usize::MAX),
            foreign: arguments.foreign,
            every: arguments.every,
            totals: Cache::new(BTreeMap::new()),
            jobs: arguments.metrics_jobs.iter().cloned().collect(),
            job_states: Cache::new(BTreeMap::new()),
        }))
    }

    pub(super) async fn respond(self: &Arc<Self>) -> Response {
        let (totals, jobs) = tokio::join!(
            self.totals.get(SCAN_WAIT, Arc::clone(self).scan_all()),
            self.job_states.get(SCAN_WAIT, Arc::clone(self).read_jobs()),
        );

        let mut text = String::new();
        for (name, help, value) in GAUGES {
            text += &heading(name, help);
            for pattern in &self.patterns {
                if let Some(value) = value(totals.get(pattern)) {
                    text += &format!("{name}{{pattern=\"{}\"}} {value}\n", escaped(pattern));
                }
            }
        }

        text += &heading(MARK_GAUGE, "the latest scheduled time that has run, in Unix time");
        for (job, mark) in jobs.iter().filter_map(|(job, found)| Some((job, found.mark?))) {
            let seconds = mark.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
            text += &format!("{MARK_GAUGE}{{name=\"{}\"}} {seconds}\n", escaped(job));
        }

        text += &heading(TRIES_GAUGE, "the failed tries of a scheduled time that has not run");
        for (job, found) in &jobs {
            let count = found.failed_tries.map_or(0, |tries| tries.count);
            text += &format!("{TRIES_GAUGE}{{name=\"{}\"}} {count}\n", escaped(job));
        }

        (
            [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
            text,
        )
            .into_response()
    }

    /// Returns the jobs that could be read, and the pause before the next round.
    async fn read_jobs(self: Arc<Self>) -> (BTreeMap<String, Inspection>, Duration) {
        let inspections: Vec<_> = self.jobs.iter().map(|job| self.keeper.inspect(job)).collect();
        let mut jobs = BTreeMap::new();
        for (found, job) in join_all(inspections).await.into_iter().zip(&self.jobs) {
            match found {
                Ok(found) => drop(jobs.insert(job.clone(), found)),
                Err(error) => print_error(format_args!("cannot read the mark of \"{job}\" for /metrics: {error}")),
            }
        }
        (jobs, self.every)
    }

    /// Scans the patterns in turn. Returns the totals of those that succeeded, and the pause before the next round.
    async fn scan_all(self: Arc<Self>) -> (BTreeMap<String, Totals>, Duration) {
        let mut totals = BTreeMap::new();
        let mut scanning = Duration::ZERO;
        for pattern in &self.patterns {
            let begun = Instant::now();
            match scan(&self.keeper, pattern, self.limit, self.foreign).await {
                Ok((objects, more)) => {
                    scanning += begun.elapsed();
                    totals.insert(pattern.clone(), Totals::of(&objects, more));
                }
                Err(error) => {
                    print_error(format_args!("cannot scan \"{pattern}\" for /metrics: {error}"));
                    // During an outage, each further pattern would delay the report by another timeout.
                    if error.is_retryable() {
                        break;
                    }
                }
            }
        }

        (totals, pause_after_scan(scanning, self.every))
    }
}

fn heading(gauge: &str, help: &str) -> String {
    format!("# HELP {gauge} {help}\n# TYPE {gauge} gauge\n")
}

fn escaped(label: &str) -> String {
    label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}
