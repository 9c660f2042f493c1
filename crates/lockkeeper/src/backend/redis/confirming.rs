//! The connections for writes that replicas must confirm.
//!
//! With `replicas=N` in the URL, a write of a grant, a renewal or a job's mark counts only once N replicas have it. The
//! client therefore sends `WAIT` after the script. `WAIT` reports how many replicas have all earlier writes *of the
//! same connection*, and blocks that connection meanwhile. On a shared connection it would delay all other requests, so
//! each such step gets a connection of its own from this pool.
//!
//! N is configured, and not taken from the number of replicas that are currently connected. Waiting only for those
//! would not be safe, because a failover may promote a disconnected replica, which lacks the write.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::pool::Pool;
use super::server::Server;
use super::steps::needs_confirmation;
use crate::base::dns::lookup_note;
use crate::connect::{ConnectPace, ConnectUrgency};
use crate::engine::{Cause, Step, StepError};

/// How many acquire requests may wait for replicas at the same time. Further ones are queued.
const MAX_ACQUIRES: usize = 16;

/// How many batches of renewals may wait for replicas at the same time.
///
/// Renewals have their own limit, so that acquires never delay them.
const MAX_RENEWALS: usize = 4;

/// The connections on which writes wait for replicas.
pub(super) struct ConfirmingPool {
    pool: Pool,
    acquires: PoolShare,
    renewals: PoolShare,
}

/// The limits of one kind of step.
pub(super) struct PoolShare {
    /// A step needs a permit (a *slot*) before it may take a connection.
    slots: Semaphore,
    pace: Arc<ConnectPace>,
}

impl PoolShare {
    fn new(slots: usize) -> Self {
        Self {
            slots: Semaphore::new(slots),
            pace: Arc::default(),
        }
    }
}

impl ConfirmingPool {
    /// Returns `None` if no confirmation is configured.
    pub(super) fn new(server: &Arc<Server>, keeper: &Handle) -> Option<Self> {
        (server.config.replicas.strict_count() > 0).then(|| Self {
            pool: Pool::new(server, keeper, MAX_ACQUIRES),
            acquires: PoolShare::new(MAX_ACQUIRES),
            renewals: PoolShare::new(MAX_RENEWALS),
        })
    }

    /// Returns `None` if replicas need not confirm the step, which then uses a shared connection.
    pub(super) const fn share_of(&self, step: &Step) -> Option<&PoolShare> {
        match step {
            Step::Acquire(_) => Some(&self.acquires),
            // The only operation that needs confirmation is the write of a job's mark. It counts as an acquire here.
            Step::Operate(step) if needs_confirmation(step) => Some(&self.acquires),
            Step::Renew(_) => Some(&self.renewals),
            _ => None,
        }
    }

    /// Waits for a slot, and then for an idle or a new connection.
    pub(super) async fn checkout<'a>(
        &'a self,
        share: &'a PoolShare,
        urgency: ConnectUrgency,
        until: Instant,
    ) -> Result<PoolCheckout<'a>, StepError> {
        let began = Instant::now();
        let checkout = async {
            // Acquiring fails only on a closed semaphore, and this one is never closed. So `slot` is always `Some`.
            let slot = share.slots.acquire().await.ok();
            let connection = self.pool.take_or_open(&share.pace, urgency).await?;
            Ok(self.wrap(connection, slot))
        };

        timeout_at(until, checkout).await.map_err(|_| {
            let note = lookup_note(&self.pool.server.description());
            let missing = format!("free connection on which replicas could confirm{note}");
            StepError::none(Cause::NoReply(missing, began.elapsed()))
        })?
    }

    /// Gets a second connection for a step whose first one is silent, so that `hedging.rs` can send the step again.
    ///
    /// The step already has a slot from its first checkout, so it takes no further one.
    ///
    /// Whatever silenced the first connection, such as a firewall, may have hit the idle ones too. So they are closed.
    pub(super) async fn checkout_new(
        &self,
        share: &PoolShare,
        urgency: ConnectUrgency,
    ) -> Result<PoolCheckout<'_>, StepError> {
        self.pool.idle.clear();
        Ok(self.wrap(self.pool.take_or_open(&share.pace, urgency).await?, None))
    }

    const fn wrap<'a>(&'a self, connection: Connection, slot: Option<SemaphorePermit<'a>>) -> PoolCheckout<'a> {
        PoolCheckout {
            connection,
            pool: &self.pool,
            _slot: slot,
        }
    }
}

/// A connection of the pool that is in use.
///
/// Only `check_in` returns the connection to the pool. If this value is just dropped, as after a timeout, the
/// connection is closed, because an unanswered `WAIT` may still block it.
pub(super) struct PoolCheckout<'a> {
    pub(super) connection: Connection,
    pool: &'a Pool,
    /// The permit, which is released when this value is dropped.
    _slot: Option<SemaphorePermit<'a>>,
}

impl PoolCheckout<'_> {
    /// Returns the connection to the pool after its request was answered.
    pub(super) fn check_in(self) {
        self.pool.idle.put(self.connection);
    }
}
