//! Pauses a keeper's acquires on a master that has restarted.
//!
//! A restarted master may have lost its locks. Their holders find that out with their next renewal, which the broken
//! connection triggers. But the waiters reconnect just as fast, and would get the locks while the old work still runs.
//!
//! The same pause follows a [move of the host name](super::moves), because the new master lacks what the old one has
//! granted since the promotion.
//!
//! The nodes of a quorum have a quarantine instead (`uptime.rs`).

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::reply::Role;
use super::uptime::ReportedRun;
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::lock;
use crate::engine::StepError;
use crate::error::Refusal;

/// The time for a holder to learn of its loss, and to stop its work.
const PAUSE: Duration = Duration::from_secs(2);

/// For how long after its start a server may have been out of the holders' reach, as behind a readiness check.
const RECENT: Duration = Duration::from_mins(1);

/// Notices the restarts of the server at one address.
#[derive(Default)]
pub(super) struct Restarts(Mutex<Option<KnownRun>>);

struct KnownRun {
    id: Arc<str>,
    pause: Option<Arc<RestartPause>>,
}

impl Restarts {
    /// For a keeper that has just moved to this run. Other keepers follow up to `lag` later.
    pub(super) fn after_move(id: Arc<str>, lag: Duration, now: Moment) -> Self {
        let pause = RestartPause {
            event: "leads to a new master",
            recent_until: AtomicMoment::new(now),
            ends: OnceLock::from(now.plus(lag + PAUSE)),
        };
        Self(Mutex::new(Some(KnownRun {
            id,
            pause: Some(Arc::new(pause)),
        })))
    }

    /// Notes the run that a new connection has reached, and returns the pause that applies to that connection.
    pub(super) fn note(&self, run: &ReportedRun, role: Role, now: Moment) -> Option<Arc<RestartPause>> {
        let mut known = lock(&self.0);
        let pause = match &*known {
            None => None,
            Some(known) if known.id == run.id => known.pause.clone(),
            // A replica gets the locks from its master, so its promotion is an ordinary failover.
            Some(_) if role == Role::Replica => None,
            Some(_) => Some(Arc::new(RestartPause::new(run.uptime, now))),
        };

        *known = Some(KnownRun {
            id: Arc::clone(&run.id),
            pause: pause.clone(),
        });
        pause
    }
}

/// The pause on one run of a server. It begins with the first script that the server runs for this keeper.
///
/// A handshake would be too early. A server accepts connections while it loads its data or rejoins its cluster, but it
/// refuses the holders' renewals then.
pub(super) struct RestartPause {
    /// What has happened to the server, for the error.
    event: &'static str,
    /// From this moment on, the holders have had time enough, and a first script begins no pause.
    recent_until: AtomicMoment,
    ends: OnceLock<Moment>,
}

impl RestartPause {
    fn new(uptime: Duration, now: Moment) -> Self {
        Self {
            event: "has restarted",
            recent_until: AtomicMoment::new(now.plus(RECENT.saturating_sub(uptime))),
            ends: OnceLock::new(),
        }
    }

    /// Notes that the server has refused a script because it was not ready. A load can take many minutes.
    pub(super) fn note_not_ready(&self, now: Moment) {
        self.recent_until.raise(now.plus(RECENT));
    }

    /// Notes that the server has run a script.
    pub(super) fn note_served(&self, now: Moment) {
        let is_recent = now < self.recent_until.get();
        self.ends.get_or_init(|| if is_recent { now.plus(PAUSE) } else { now });
    }

    pub(super) fn has_begun(&self) -> bool {
        self.ends.get().is_some()
    }

    pub(super) fn has_ended(&self, now: Moment) -> bool {
        self.ends.get().is_some_and(|ends| now >= *ends)
    }

    /// The error of an acquire during the pause.
    pub(super) fn error(&self, server: &str) -> StepError {
        let detail = format!(
            "{server} {} and may have lost locks, so this keeper acquires nothing there for a few seconds, while their \
             holders stop",
            self.event
        );
        StepError::refused(Refusal::NotReady, detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::ZERO.plus(Duration::from_secs(seconds))
    }

    fn run(id: &str, uptime: u64) -> ReportedRun {
        ReportedRun {
            id: id.into(),
            uptime: Duration::from_secs(uptime),
        }
    }

    /// The pause on a master that the keeper finds restarted at the time 0.
    fn pause_with(uptime: u64) -> Arc<RestartPause> {
        let restarts = Restarts::default();
        assert!(restarts.note(&run("a", 0), Role::Master, at(0)).is_none());
        restarts.note(&run("b", uptime), Role::Master, at(0)).unwrap()
    }

    #[test]
    fn the_pause_counts_from_the_first_script() {
        let pause = pause_with(0);
        assert!(!pause.has_ended(at(10)));

        pause.note_served(at(10));
        pause.note_served(at(11));

        assert!(!pause.has_ended(at(11)));
        assert!(pause.has_ended(at(12)));
    }

    /// A keeper that only polls a cluster's slot map may send its first script hours after it has connected.
    #[test]
    fn there_is_no_pause_once_the_server_has_been_up_for_a_minute() {
        for (uptime, served, is_paused) in [(59, 0, true), (60, 0, false), (30, 29, true), (30, 30, false)] {
            let pause = pause_with(uptime);

            pause.note_served(at(served));

            assert_eq!(!pause.has_ended(at(served)), is_paused, "{uptime} {served}");
        }
    }

    #[test]
    fn a_load_of_several_minutes_is_followed_by_the_pause() {
        let pause = pause_with(0);

        pause.note_not_ready(at(300));
        pause.note_served(at(301));

        assert!(!pause.has_ended(at(302)));
    }

    #[test]
    fn the_pause_after_a_move_outlasts_the_lag_whatever_the_uptime() {
        let restarts = Restarts::after_move("a".into(), Duration::from_secs(3), at(0));

        let pause = restarts.note(&run("a", 3_600), Role::Master, at(1)).unwrap();
        pause.note_served(at(1));

        assert!(!pause.has_ended(at(4)));
        assert!(pause.has_ended(at(5)));
    }

    #[test]
    fn a_node_that_returns_as_a_replica_is_paused_only_after_its_next_restart() {
        let restarts = Restarts::default();
        restarts.note(&run("a", 0), Role::Master, at(0));

        assert!(restarts.note(&run("b", 0), Role::Replica, at(1)).is_none());
        assert!(restarts.note(&run("b", 1), Role::Master, at(2)).is_none());
        assert!(restarts.note(&run("c", 0), Role::Master, at(3)).is_some());
    }
}
