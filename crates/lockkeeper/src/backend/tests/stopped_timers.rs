//! Stops a test's timers, so that no stall of the machine makes the engine repeat a request.

use std::sync::mpsc;

/// While it exists, no timer of the current runtime fires. The runtime must have one thread.
pub(in crate::backend) struct StoppedTimers {
    _blocking_task: mpsc::Sender<()>,
}

impl StoppedTimers {
    pub(in crate::backend) fn new() -> Self {
        tokio::time::pause();
        // A paused clock does not advance while a blocking task runs.
        let (_blocking_task, ended) = mpsc::channel();
        tokio::task::spawn_blocking(move || ended.recv());
        Self { _blocking_task }
    }
}

impl Drop for StoppedTimers {
    fn drop(&mut self) {
        tokio::time::resume();
    }
}
