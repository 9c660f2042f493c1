//! The mark of a scheduled job, which stores the latest scheduled time whose run has succeeded.
//!
//! The mark is a string with that time, in Unix milliseconds. A write never lowers it. The
//! steps here read, raise and clear the mark, and `service/job/` decides from it whether the job must run.
//!
//! The job's lock is an ordinary [`mutex`](super::mutex) of the same name, which these steps do not touch.

mod embedded;
#[cfg(feature = "redis")]
mod redis;

/// Implements the embedded steps and the script calls of a job's mark.
pub(super) struct JobSteps;
