//! What the services and the engines exchange about the ticket queue (`backend/recipes/turns/tickets.rs`).

use std::sync::Arc;

use super::Target;
use crate::base::owner::Owner;

/// A waiter's place in the ticket queue. It lasts through the attempts of one wait, whose owner ids all differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// Has the form of an owner id, so that an inspection can name the process. No hold ever has this id.
    pub(crate) id: Owner,
    pub(crate) permits: u32,
    /// Lower numbers go first. It is a server time in microseconds, and comes with the first busy reply.
    pub(crate) number: Option<u64>,
    /// How long the caller has waited. The server needs that only to choose the number.
    pub(crate) waited_ms: u64,
    /// Whether further readers will enter with this ticket. A grant then does not remove it.
    pub(crate) is_shared: bool,
}

/// How an acquire takes part in the ticket queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TicketRole {
    /// It takes a free object whoever waits. Only a reader still respects the waiting writers.
    Ignores,
    /// It comes after all tickets, and stores none.
    Respects,
    /// It stores its ticket if it must wait.
    Joins(Ticket),
    /// A writer joins if readers hold the lock, and otherwise ignores the queue.
    JoinsBehindReaders(Ticket),
}

impl TicketRole {
    pub(crate) const fn ticket(&self) -> Option<&Ticket> {
        match self {
            Self::Ignores | Self::Respects => None,
            Self::Joins(ticket) | Self::JoinsBehindReaders(ticket) => Some(ticket),
        }
    }
}

/// Where a stored ticket stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rank {
    /// The value for [`Ticket::number`] in the next request.
    pub(crate) number: u64,
    /// How many signals the waiter can expect up to its turn, at least 1.
    pub(crate) signals: u64,
}

/// The step that removes the ticket of a waiter that leaves, and signals those behind it.
#[derive(Clone, Debug)]
pub(crate) struct ReturnTicket {
    pub(crate) target: Arc<Target>,
    pub(crate) ticket: Ticket,
}
