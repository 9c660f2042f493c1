//! Stops a test's timers, so that no stall of the machine makes the engine repeat a request.

use std::sync::mpsc;

/// No timer of a paused runtime fires until the result is dropped, because its clock waits for blocking tasks.
///
/// That includes the test's own `sleep` and `timeout`, so take those from the test kit's `real_time`.
pub(in crate::backend) fn stop_timers() -> impl Sized {
    let (stopped, ended) = mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    stopped
}
