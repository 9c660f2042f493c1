//! The provisional lease of a remote hand-off, and the deadline that its receiver may rely on.

use std::sync::Arc;
use std::time::Duration;

use super::{Attempt, Grant};
use crate::base::clock::Moment;
use crate::base::lease::{DEFAULT_LEASE, whole_milliseconds};
use crate::engine::{QUEUE_POLL_INTERVAL_MS, RemoteGrant};
use crate::service::Settings;

/// The time that a provisional lease includes for the first renewal: its short delay, and its round trip.
const FIRST_RENEWAL_ALLOWANCE: Duration = Duration::from_millis(100);

/// The longest provisional lease. A waiter whose machine has died blocks a free lock for this long.
const MAX_PROVISIONAL_LEASE: Duration = DEFAULT_LEASE;

/// The longest provisional lease of a fair mutex, as a multiple of `Settings::fair_grace`.
///
/// That setting bounds how long a stalled waiter may block the others: the server then removes its queue entry. But a
/// stalled waiter that has been handed the lock blocks them for its whole provisional lease. So a waiter whose
/// provisional lease exceeds this limit gets no hand-off, and acquires the lock with a request of its own.
const MAX_HANDOFF_GRACES: u32 = 3;

impl Attempt {
    /// The provisional lease: the TTL of the key between a remote hand-off and the first renewal.
    ///
    /// A waiter that never reacts to the hand-off blocks the others for no longer than this.
    pub(super) fn provisional_lease(&self) -> Duration {
        self.shortest_usable_lease().min(MAX_PROVISIONAL_LEASE)
    }

    /// The shortest lease with which a new holder can start its work before its first renewal.
    ///
    /// Lockkeeper promises that a renewed hold survives a pause of the process for a third of the caller's lease. That
    /// must be true right after a hand-off too. The reserved time and the time for the first renewal come on top.
    fn shortest_usable_lease(&self) -> Duration {
        let terms = &self.spec.terms;
        terms.lease.duration() / 3 + terms.reserved + FIRST_RENEWAL_ALLOWANCE
    }

    /// Lets a release hand a fair mutex off to this attempt.
    ///
    /// It does nothing for a fixed lease, because no renewal would extend the provisional lease. Nor does it if the
    /// provisional lease would exceed the limit of `MAX_HANDOFF_GRACES`.
    pub(in crate::service) fn accept_fair_handoff(&mut self, settings: &Settings) {
        let life = self.provisional_lease();
        if self.spec.terms.lease.is_renewed() && life <= settings.fair_grace * MAX_HANDOFF_GRACES {
            let ttl_ms = whole_milliseconds(life).min(self.step.lease_ms);
            // The fair queue stores only owner ids. So the TTL for the hand-off is appended to the id, where the
            // release script finds it.
            self.step.owner = self.step.owner.accepting_handoff(ttl_ms);
        }
    }

    /// Turns the notice of a remote hand-off, which arrived at `now`, into a grant.
    ///
    /// The difficulty is the deadline. Normally it counts from when the acquire was sent, but a hand-off has no
    /// request, and its notice may have been delayed. So the deadline is derived from the waiter's last request, which
    /// found the lock busy. The client knows when it sent that request. The server's clock says how long after that
    /// request the provisional lease ends.
    ///
    /// Returns `None` if this gives no safe deadline, or leaves too little time. The dispatcher then sends an acquire
    /// with the same owner id, which confirms the grant and gets the full lease.
    pub(in crate::service) fn handed_off(self: &Arc<Self>, remote: RemoteGrant, now: Moment) -> Option<Grant> {
        let terms = &self.spec.terms;
        let life = remote.life;

        // Three cases need a request:
        //
        // - The lease is fixed, so no renewal would extend the provisional lease.
        // - The lease is so long that `MAX_PROVISIONAL_LEASE` has cut the provisional lease below a usable length.
        // - The notice has more tokens than the attempt has asked for, so it cannot be trusted.
        let needs_full_lease = !terms.lease.is_renewed() || self.shortest_usable_lease() > MAX_PROVISIONAL_LEASE;
        if needs_full_lease || remote.block > self.step.block {
            return None;
        }

        // The rest of this function computes `trusted`. For example, take a margin of 1 s and a provisional lease
        // (`life`) of 10 s. Less 1% for clock drift, that lease is certain to last 9.9 s (`certain_life`).
        //
        // 1. At 0 s, the waiter sends an acquire, and gets a busy reply.
        // 2. At 3 s, the server hands the lock off. The provisional lease ends 13 s after the busy reply
        //    (`after_reply`).
        // 3. At 3.5 s (`now`), the notice arrives. On the local clock, the lease `expires` at 12.87 s, which is 13 s
        //    less 1%. So 9.37 s are `left`. Less the margin, about 8.37 s are `trusted`.
        //
        // First, do not rely on the notice if the caller has waited for `certain_life` or longer. In that time, the
        // lock could have been handed off to this waiter and have expired again, while the notice was delayed.
        // `outlasts` normally detects that from the server's times, but not if the server's clock has stepped back.
        let certain_life = life - life / 100;
        if self.waits_since.is_some_and(|since| now.since(since) >= certain_life) {
            return None;
        }

        // To convert the expiry to the local clock, assume the earliest possible expiry: the server ran the request the
        // moment it was sent, and its clock is 1% fast. `first_sent` is normally that moment, because the dispatcher
        // resets it before each run (`reset_first_sent`). After a retry it is earlier, which only makes `expires`
        // earlier too.
        let after_reply = (remote.outlasts)(&remote, self.replied_at()?)?;
        let expires = self.step.requests.first_sent()?.plus(after_reply - after_reply / 100);

        // A jump of the server's clock between that request and the hand-off can make `expires` too late. In any case,
        // the grant cannot have more than one provisional lease left.
        let left = expires.since(now).min(certain_life);

        // Subtract the margin, and 2 ms for the server's rounding. If less than a quarter of the provisional lease
        // remains, that is too little to start with, and the grant is confirmed by a request.
        let trusted = left.checked_sub(terms.effective_margin() + Duration::from_millis(2))?;
        (trusted >= life / 4).then(|| Grant {
            since: now,
            trusted,
            ..self.grant(now, remote.first_token, remote.block)
        })
    }

    /// How often a queued waiter retries without a signal.
    ///
    /// The lock may have been handed off to a process that never reacts. It then expires after a provisional lease, and
    /// no signal announces that.
    pub(in crate::service) fn queue_poll_interval(&self) -> Duration {
        self.provisional_lease()
            .min(Duration::from_millis(QUEUE_POLL_INTERVAL_MS))
    }
}
