//! Makes the first acquire on a master wait for a *survey*, in which the lookout asks the other listed servers.
//!
//! One of them may be a second master. Proving that takes a write, so it is put off until the keeper acquires.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::watch;

/// How far a survey has got. The addresses in the variants are those that the host name has listed.
#[derive(Default)]
enum Progress {
    #[default]
    Finished,
    Requested(Vec<SocketAddr>),
    Running,
    AwaitsAcquire(Vec<SocketAddr>),
}

#[derive(Default)]
struct State {
    progress: Progress,
    has_acquirer: bool,
}

#[derive(Default)]
pub(in crate::backend::redis) struct Survey {
    state: watch::Sender<State>,
    /// Whether `state` lets an acquire begin. With this copy, an ordinary acquire need not lock the channel.
    is_clear: AtomicBool,
}

impl Survey {
    fn update(&self, update: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| {
            update(state);
            if let Progress::AwaitsAcquire(listed) = &state.progress
                && state.has_acquirer
            {
                state.progress = Progress::Requested(listed.clone());
            }

            let is_clear = state.has_acquirer && matches!(state.progress, Progress::Finished);
            self.is_clear.store(is_clear, Ordering::Release);
        });
    }

    async fn wait_for<T>(&self, read: impl Fn(&Progress) -> Option<T>) -> T {
        let mut changes = self.state.subscribe();
        loop {
            if let Some(result) = read(&self.state.borrow().progress) {
                return result;
            }
            changes.changed().await.expect("`self` has the sender");
        }
    }

    /// Whether an acquire may begin.
    pub(in crate::backend::redis) fn is_clear(&self) -> bool {
        self.is_clear.load(Ordering::Acquire)
    }

    /// Notes that the keeper wants to acquire, and waits until no survey is due.
    pub(in crate::backend::redis) async fn wait_until_clear(&self) {
        self.update(|state| state.has_acquirer = true);
        let is_finished = |progress: &Progress| matches!(progress, Progress::Finished).then_some(());
        self.wait_for(is_finished).await;
    }

    pub(super) fn has_acquirer(&self) -> bool {
        self.state.borrow().has_acquirer
    }

    pub(super) fn request(&self, listed: &[SocketAddr]) {
        self.update(|state| state.progress = Progress::Requested(listed.to_vec()));
    }

    /// Waits for a request, and returns the addresses to ask. The caller must [`finish`](Self::finish) the survey.
    pub(super) async fn begin(&self) -> Vec<SocketAddr> {
        let is_requested = |progress: &Progress| matches!(progress, Progress::Requested(_)).then_some(());
        self.wait_for(is_requested).await;

        let mut addresses = Vec::new();
        self.update(|state| {
            if let Progress::Requested(listed) = std::mem::replace(&mut state.progress, Progress::Running) {
                addresses = listed;
            }
        });
        addresses
    }

    /// Notes the end of any round of the lookout, and whether that has put off a proof. A newer request stays.
    pub(super) fn finish(&self, listed: Vec<SocketAddr>, lacks_proof: bool) {
        self.update(|state| match state.progress {
            Progress::Requested(_) => {}
            _ if lacks_proof => state.progress = Progress::AwaitsAcquire(listed),
            _ => state.progress = Progress::Finished,
        });
    }
}
