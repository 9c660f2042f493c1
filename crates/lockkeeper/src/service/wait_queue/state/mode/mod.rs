//! How the callers of one process share an object. A queue chooses its mode once, when it is made.
//!
//! | mode | objects | what it adds |
//! |---|---|---|
//! | [`SharedMutex`] | the ordinary and the fenced mutex | one hold for the whole process, and its local hand-offs |
//! | [`ConcurrentPermits`] | the semaphore | attempts for several waiters at once |
//! | [`CountedPermits`] | the counting semaphore | care for permits that never expire |
//! | [`Readers`] | the readers of a read-write lock on Redis | attempts for a whole cohort at once |
//! | [`SeparateHolds`] | all others | nothing |

mod concurrent_permits;
mod counted_permits;
mod fairness_pause;
mod readers;
mod shared_mutex;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::concurrent_permits::ConcurrentPermits;
use self::counted_permits::CountedPermits;
use self::readers::Readers;
use self::shared_mutex::SharedMutex;
use super::dispatching::{AttemptPlan, DispatcherPause, DispatcherState};
use super::{DirectRole, Holds};
use crate::base::clock::Moment;
use crate::base::token::Token;
use crate::engine::Target;
use crate::engine::object::LocalCallers;
use crate::service::Settings;
use crate::service::attempt::{HoldSpec, Request, WaitTimeout};
use crate::service::hold::Hold;
use crate::service::retry::FailureStreak;
use crate::service::wait_queue::waiter::LocalWaiter;

/// The most attempts that one dispatcher has in flight.
const MAX_CONCURRENT_ATTEMPTS: usize = 100;

pub(super) fn of(target: &Target) -> Box<dyn LocalMode> {
    match target.spec.local_callers {
        LocalCallers::OneHold | LocalCallers::HandOff => Box::new(SharedMutex::of(target)),
        LocalCallers::Concurrent => Box::<ConcurrentPermits>::default(),
        LocalCallers::Queued if !target.spec.is_leased() => Box::<CountedPermits>::default(),
        LocalCallers::Together if target.shares_ticket() => Box::new(Readers),
        LocalCallers::Queued | LocalCallers::Apart | LocalCallers::Together => Box::new(SeparateHolds),
    }
}

/// What a mode may read of its queue.
pub(super) struct QueueView<'a> {
    pub(super) target: &'a Target,
    pub(super) waiters: &'a VecDeque<Arc<LocalWaiter>>,
    pub(super) holds: &'a Holds,
    pub(super) dispatcher: &'a DispatcherState,
    pub(super) has_lead: bool,
    /// Since when at least one release has been in flight.
    pub(super) releasing_since: Option<Moment>,
}

impl QueueView<'_> {
    pub(super) fn is_idle(&self) -> bool {
        self.waiters.is_empty() && !self.dispatcher.is_running
    }

    /// The route of a caller of a semaphore. Many can hold at once, so each may make a direct attempt.
    fn route_for_permits(&self, request: &Request) -> Route {
        // Without an entry, there is no reason to make the dispatcher wait for a lead.
        let needs_lead = self.target.wakes_each_waiter() && !self.has_lead;
        match request.wait_timeout {
            WaitTimeout::Try => Route::Direct(DirectRole::Side),
            _ if !self.is_idle() => Route::Queue,
            _ if needs_lead => Route::Direct(DirectRole::Lead),
            _ => Route::Direct(DirectRole::Side),
        }
    }
}

/// What a caller does when it arrives.
pub(super) enum Route {
    Direct(DirectRole),
    Queue,
    /// A try fails without a request. The value is the holder's remaining time, if known.
    Busy(Option<Duration>),
}

/// Why this process itself keeps the dispatcher from making an attempt.
pub(super) enum Obstacle {
    Held {
        deadline: Moment,
    },
    Pause(DispatcherPause),
    /// A release is in flight, and the server has replied to nothing for too long.
    Outage {
        since: Moment,
    },
}

/// The rules in which the modes differ. The defaults are those of an object whose callers each have their own hold.
pub(super) trait LocalMode: fmt::Debug + Send {
    // Decisions.

    /// The hold that the local callers use one after another.
    fn shared_hold<'a>(&self, _holds: &'a Holds) -> Option<&'a Arc<Hold>> {
        None
    }

    fn admit(&mut self, queue: &QueueView<'_>, request: &Request, _now: Moment) -> Route {
        match request.wait_timeout {
            WaitTimeout::Try => Route::Direct(DirectRole::Side),
            _ if queue.is_idle() && !queue.has_lead => Route::Direct(DirectRole::Lead),
            _ => Route::Queue,
        }
    }

    /// `answered` is when the server last replied to any request of the keeper.
    fn obstacle(
        &mut self,
        _queue: &QueueView<'_>,
        _settings: &Settings,
        _answered: Moment,
        _now: Moment,
    ) -> Option<Obstacle> {
        None
    }

    /// Until when this process leaves the object to other processes.
    fn fairness_pause_end(&mut self, _dispatcher: &DispatcherState, _now: Moment) -> Option<Moment> {
        None
    }

    fn plan_attempt(&mut self, _queue: &QueueView<'_>, _settings: &Settings) -> AttemptPlan {
        AttemptPlan::SINGLE
    }

    /// The index of the waiter that gets a hold with this spec.
    fn receiver(&self, waiters: &VecDeque<Arc<LocalWaiter>>, spec: &HoldSpec) -> Option<usize> {
        (waiters.front()?.request.spec == *spec).then_some(0)
    }

    /// Takes the fencing token for the next guard of `hold`.
    fn next_token(&mut self, hold: &Hold) -> Token {
        Token::new(hold.grant.first_token)
    }

    /// Like [`next_token`](Self::next_token), unless the hold may have no further guard.
    fn token_for_waiter(&mut self, hold: &Hold, _settings: &Settings, _now: Moment) -> Option<Token> {
        Some(self.next_token(hold))
    }

    /// Takes the waiters for which no further attempt may be made, each with the failure that it must report.
    fn take_unretryable(&mut self, _now: Moment) -> Vec<(Arc<LocalWaiter>, FailureStreak)> {
        Vec::new()
    }

    // Events.

    fn granted(&mut self, _hold: &Hold, _now: Moment) {}

    fn found_busy(&mut self) {}

    fn failed(&mut self, _waiter: &Arc<LocalWaiter>, _failures: &FailureStreak) {}

    /// The earlier failures no longer matter, because the server has replied or their callers have left.
    fn forget_failures(&mut self) {}

    fn release_began(&mut self, _dispatcher: &DispatcherState) {}

    /// A release has freed the object, and signalled `receivers` subscribers.
    fn freed(&mut self, _receivers: u64, _dispatcher: &mut DispatcherState, _settings: &Settings, _now: Moment) {}

    fn release_ended(&mut self, _queue: &QueueView<'_>) {}

    fn dispatcher_stopped(&mut self, _queue: &QueueView<'_>) {}
}

#[derive(Debug)]
struct SeparateHolds;

impl LocalMode for SeparateHolds {}
