//! Scheduled jobs. `object/job.rs` and `object/repeat.rs` have their public API, and run the work.
//!
//! A job consists of two things on the server. An ordinary mutex keeps its runs from overlapping. A *mark* beside that
//! mutex stores the latest scheduled time whose run has succeeded. A call runs the job if it holds the mutex, and the
//! mark is before the call's own scheduled time.
//!
//! The mark is written before the mutex is released, and the next holder reads it after its own grant. So a run whose
//! mark was confirmed never happens twice. After any other run, the next holder may run the job.
//!
//! - [`call`] reads the mark and acquires the lock, through a [`burst`] or an [`outage`] if need be.
//! - [`tries`] and [`returns`] count the tries on the server, and the pure [`plan`] says when the next one is due.
//! - [`started`] has the steps before and after the work, such as the [`mark_write`].
//! - [`single`] makes one try. The [`repeater`] follows the schedule, with a [`start_mark`] and within the [`slots`].

mod burst;
mod call;
mod loops;
mod mark_write;
mod outage;
mod plan;
mod repeater;
mod returns;
mod single;
mod slots;
mod start_mark;
mod started;
mod tries;

use std::sync::{Arc, Once};

use self::loops::JobLoops;
use self::outage::OutageReport;
pub(crate) use self::repeater::Repeater;
pub(crate) use self::returns::CountedTry;
use self::returns::RunningTries;
use self::slots::JobSlots;
pub(crate) use self::started::StartedJob;
use super::attempt::Request;
use super::wait_queue::WaitQueue;
use crate::base::schedule::Schedule;
use crate::error::{Error, InvalidInput};

const MAX_TRIES: u32 = 100;

/// The options that only a job has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobOptions {
    /// The number of tries, if the user has chosen one.
    pub(crate) tries: Option<u32>,
    /// Whether a single call also keeps to that number.
    pub(crate) limits_single_calls: bool,
    pub(crate) is_at_most_once: bool,
    /// Whether its loop runs without a slot.
    pub(crate) is_exempt: bool,
    pub(crate) on_outage: Option<OutageReport>,
}

/// A job whose options are valid.
pub(crate) struct JobSpec {
    /// The queue of the job's mutex.
    queue: Arc<WaitQueue>,
    request: Request,
    schedule: Schedule,
    options: JobOptions,
}

impl JobSpec {
    pub(crate) fn new(
        queue: &Arc<WaitQueue>,
        mut request: Request,
        schedule: &Schedule,
        options: JobOptions,
    ) -> Result<Arc<Self>, Error> {
        if let Some(tries) = options.tries.filter(|tries| !(1..=MAX_TRIES).contains(tries)) {
            let detail = format!("a job needs from 1 to {MAX_TRIES} tries, not {tries}");
            return Err(Error::invalid(InvalidInput::Schedule, detail));
        }

        request.spec.is_for_job = true;
        Ok(Arc::new(Self {
            queue: Arc::clone(queue),
            request,
            schedule: schedule.clone(),
            options,
        }))
    }
}

/// What all jobs of one keeper share.
#[derive(Debug)]
pub(super) struct Jobs {
    loops: JobLoops,
    /// `None` if any number of loops may run their work at once.
    slots: Option<Arc<JobSlots>>,
    running: RunningTries,
    /// Logs that the tries of a job could not be counted.
    tries_warning: Once,
}

impl Jobs {
    pub(super) fn new(max_running: Option<usize>) -> Self {
        Self {
            loops: JobLoops::default(),
            slots: max_running.map(JobSlots::new),
            running: RunningTries::default(),
            tries_warning: Once::new(),
        }
    }
}
