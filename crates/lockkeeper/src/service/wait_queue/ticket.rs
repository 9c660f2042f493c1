//! A dispatcher's ticket in the ticket queue (`backend/recipes/turns/tickets.rs`): when it takes one, and returns it.

use std::sync::Arc;
use std::time::Duration;

use super::WaitQueue;
use super::waiter::LocalWaiter;
use crate::base::lease::whole_milliseconds;
use crate::engine::ticket_timing::POLLER_JOINS_AFTER;
use crate::engine::{Channel, ELECTION, Rank, ReturnTicket, Step, StepOrigin, Target, Ticket, TicketRole, WRITER};
use crate::service::lock;
use crate::service::traffic::RequestClass;

/// How an attempt takes part in the queue. Each case is the [`TicketRole`] of that name, still without its ticket.
#[derive(Clone, Copy)]
pub(super) enum Participation {
    Ignores,
    Respects,
    Joins,
    JoinsBehindReaders,
}

/// The ticket that a dispatcher has sent, from then until a grant or its return.
#[derive(Default)]
pub(super) struct TicketSlot {
    ticket: Option<Ticket>,
}

impl TicketSlot {
    /// Decides how the next attempt for `waiter` takes part in the queue.
    ///
    /// `releases` is the dispatcher's subscription, and `waited` how long it has waited for its next cohort.
    pub(super) fn participation(
        &self,
        target: &Target,
        waiter: &LocalWaiter,
        releases: Option<&Channel>,
        waited: Duration,
    ) -> Participation {
        if !target.has_tickets_for(waiter.request.spec.permits) {
            return Participation::Ignores;
        }

        // A dispatcher without a subscription makes one right after its first busy reply.
        let gets_signals = waiter.request.polling.is_none() && releases.is_none_or(Channel::is_live);

        // A ticket would make the first candidate poll for the whole term. So a candidate takes none until a signal has
        // shown that the leadership changes hands. Until then, the fleet needs no order.
        let has_seen_no_signal = releases.is_none_or(|channel| channel.messages() == 0);
        if target.spec == &ELECTION && has_seen_no_signal {
            return if gets_signals {
                Participation::Respects
            } else {
                Participation::Ignores
            };
        }

        let is_queued = self.ticket.as_ref().is_some_and(|ticket| ticket.number.is_some());
        if is_queued || gets_signals || waited >= POLLER_JOINS_AFTER {
            Participation::Joins
        } else if target.spec == &WRITER {
            // Overlapping readers never leave the lock free by chance.
            Participation::JoinsBehindReaders
        } else {
            Participation::Ignores
        }
    }

    /// Carries out that decision, and returns the role for the request. An attempt that may join takes the ticket.
    pub(super) fn take_part(
        &mut self,
        participation: Participation,
        queue: &WaitQueue,
        waiter: &LocalWaiter,
    ) -> TicketRole {
        match participation {
            Participation::Ignores => TicketRole::Ignores,
            Participation::Respects => TicketRole::Respects,
            Participation::Joins => TicketRole::Joins(self.issue_or_update(queue, waiter)),
            Participation::JoinsBehindReaders => TicketRole::JoinsBehindReaders(self.issue_or_update(queue, waiter)),
        }
    }

    /// Issues a ticket if the slot is empty, and notes in it how long `waiter` has waited. Returns a copy to send.
    fn issue_or_update(&mut self, queue: &WaitQueue, waiter: &LocalWaiter) -> Ticket {
        let waited = queue.core.clock_now().since(waiter.since);
        let ticket = self.ticket.get_or_insert_with(|| Ticket {
            id: queue.target.spec.owner_ids.next(&queue.core.owners, 1),
            permits: waiter.request.spec.permits,
            number: None,
            waited_ms: 0,
            is_shared: false,
        });
        ticket.waited_ms = whole_milliseconds(waited);
        ticket.is_shared = ticket.number.is_some() && lock(&queue.state).is_place_shared();
        ticket.clone()
    }

    pub(super) const fn note_rank(&mut self, rank: Option<Rank>) {
        if let (Some(ticket), Some(rank)) = (&mut self.ticket, rank) {
            ticket.number = Some(rank.number);
        }
    }

    /// The ticket, if the readers behind the head enter with it too.
    pub(super) fn shared(&self) -> Option<Ticket> {
        self.ticket.clone().filter(|ticket| ticket.is_shared)
    }

    /// Forgets the ticket if the server has removed it with its grant.
    pub(super) fn note_grant(&mut self) {
        self.ticket.take_if(|ticket| !ticket.is_shared);
    }

    /// Returns the ticket in the background, with one request. If that fails, the ticket costs the others one turn.
    pub(super) fn give_back(&mut self, queue: &WaitQueue) {
        let Some(ticket) = self.ticket.take() else {
            return;
        };

        // `close`, the exit of the process and the next direct attempt wait for this request, as for a release.
        let core = Arc::clone(&queue.core);
        let target = Arc::clone(&queue.target);
        let registrations = (
            core.revocations.begin(),
            core.flush.begin(),
            core.releases.begin(&target, None),
        );

        queue.core.executor.spawn(async move {
            let name = target.name.clone();
            let server = core.server_of(&name);
            let _slot = server.slot(RequestClass::Release).await;

            let step = Step::ReturnTicket(ReturnTicket { target, ticket });
            let timeout = core.settings.response_timeout;
            if let Err(error) = core.send::<Step>(StepOrigin::Background, &name, step, timeout).await {
                tracing::debug!(%name, ?error, "a ticket was not returned");
            }
            drop(registrations);
        });
    }
}
