//! Acquires a mutex on a quorum, in two rounds of requests:
//!
//! 1. The client sends the acquire to all nodes, under one owner id. Each node that grants it chooses a fencing token
//!    of its own. If a majority grants, [`grants`](super::grants) picks one of those tokens for the hold.
//! 2. The client writes that token back, until a majority has it. The majority of any later holder includes one of
//!    these nodes, so that holder gets a higher token.
//!
//! If a majority replies, but only a minority grants, the result is a busy reply. The keys on that minority stay until
//! the services revoke the owner id.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use super::backoff::MAX_PAUSE_MS;
use super::broadcast::Broadcast;
use super::grants::NodeGrants;
use super::owner_state::OwnerState;
use super::tally::NodeTally;
use super::tickets::merged_rank;
use super::{DUPLICATE_NODE, QuorumCall};
use crate::base::clock::Moment;
use crate::engine::{
    Acquire, Acquired, Action, Busy, Cause, Operation, Reply, StepError, TicketRole, TypedStep, UseBy,
};
use crate::error::{NodeOutcome, Refusal};

/// How long the first round waits for slow nodes, if their grants could still complete a majority.
///
/// This wait begins once a majority has replied. It is longer if those replies were slow too (`Broadcast::limit_wait`).
const UNDECIDED_GRACE: Duration = Duration::from_millis(10);

/// Like `UNDECIDED_GRACE`, for the case that too many nodes have replied busy for a majority to grant.
///
/// The result is already known, but the short wait can save a release. A node without a reply may have stored the key,
/// and so needs a release. A node that has replied busy does not.
const BUSY_GRACE: Duration = Duration::from_millis(2);

/// The replies to the first round, from at least a majority of the nodes.
struct FirstRound {
    grants: NodeGrants,
    /// The busy replies, ordered by the time that their holds have left, shortest first.
    busy_replies: Vec<Busy>,
}

/// Performs both rounds, and returns the grant or a busy reply.
pub(super) async fn acquire(call: &QuorumCall, mut step: Acquire) -> Result<Acquired, StepError> {
    let quorum = &call.quorum;
    if let TicketRole::Joins(ticket) = &mut step.ticket_role {
        quorum.node_clocks.number(ticket, call.sent);
    }
    let step = &step;

    // `step.requests` tells the service layer whether this owner id may have left something on the servers. The whole
    // step counts there as one request, which stays unanswered until all nodes are clean.
    //
    // That request has no use-by, because the nodes have no common clock. The request to each node gets its own.
    let in_flight = step.requests.acquiring(call.sent, UseBy::Never)?;
    quorum.note_lease(step.lease_ms);
    let state = quorum.owners.track(&step.owner, &step.requests, quorum.nodes.len());
    state.lock().was_busy = false;

    let result = match first_round(call, step, &state).await {
        Ok(FirstRound { grants, busy_replies }) => {
            if let Some((token, node)) = grants.chosen() {
                // The nodes that reply to a retry may differ, and so may the token chosen from their grants. If this
                // owner id has already been granted a token, keep that one.
                let token = state.token.get().copied().unwrap_or(token);
                let granted_at = state.lock().nodes[node].held_at.unwrap_or_default();
                write_back_token(call, step, &grants, token, granted_at).await?;
                quorum.backoff.reset(&step.target.name);

                // `in_flight` is deliberately not marked as answered, because the requests to slow nodes may still be
                // on their way. When the hold ends, the service layer therefore retries its release until all nodes are
                // clean.
                let token_count = 1;
                return Ok(Acquired::granted(*state.token.get_or_init(|| token), token_count));
            }

            state.lock().was_busy = true;
            // Report the time until a majority could be free. The nodes that have granted count as free, and the busy
            // ones follow in the order in which their holds expire. With five nodes and one grant, two more nodes are
            // needed, so the second busy reply gives that time.
            let mut busy = busy_replies[quorum.majority - grants.count() - 1];
            busy.rank = merged_rank(&busy_replies, grants.count());

            // A collision leaves the lock free without a signal, which concerns only a waiter that may be next.
            let pause_ms = match busy.rank {
                Some(rank) if rank.signals > 1 => MAX_PAUSE_MS,
                _ => quorum
                    .backoff
                    .next_pause_ms(&step.target.name, grants.count(), call.sent),
            };
            let asked_by_nodes = busy_replies.iter().filter_map(|busy| busy.retry_after_ms);
            busy.retry_after_ms = Some(asked_by_nodes.fold(pause_ms, u64::min));

            Ok(Acquired::Busy(busy))
        }
        Err(error) => Err(error),
    };

    if state.is_clean() {
        in_flight.answered();
        // `requests` is still open if an earlier step of this owner id was never marked as answered. The service layer
        // will then revoke the owner id, and that revocation needs `state` to see that all nodes are clean. Otherwise
        // no release follows, and the state can go.
        if !step.requests.is_open() {
            quorum.owners.remove(&step.owner);
        }
    }
    result
}

/// Sends the acquire to all nodes. Fails unless a majority replies with a grant or with busy.
async fn first_round(call: &QuorumCall, step: &Acquire, state: &Arc<OwnerState>) -> Result<FirstRound, StepError> {
    let mut broadcast = Broadcast::new();
    for node in 0..call.quorum.nodes.len() {
        // Count the request here and not inside its future. The other nodes can fail the round before that future is
        // first polled, and this node would then look clean.
        let acquiring = state.acquiring(node);
        let vote = vote(call.clone(), node, step.clone(), Arc::clone(state));
        broadcast.send(node, vote.inspect(|_| drop(acquiring)));
    }

    let majority = call.quorum.majority;
    let mut tally = NodeTally::new(&call.quorum);
    let mut grants = NodeGrants::new(majority);
    let mut busy_replies = Vec::new();
    while let Some((node, reply)) = broadcast.next().await {
        match reply.and_then(Acquire::reply) {
            Ok(Acquired::Granted { first_token, .. } | Acquired::InSession { first_token, .. }) => {
                grants.add(node, first_token);
            }
            Ok(Acquired::Busy(busy)) => {
                tally.set(node, NodeOutcome::Busy);
                let time_left = |busy: &Busy| busy.time_left_ms.unwrap_or(u64::MAX);
                let index = busy_replies.partition_point(|other| time_left(other) <= time_left(&busy));
                busy_replies.insert(index, busy);
            }
            Err(error) => tally.failed(node, &error),
        }

        let replied = grants.count() + busy_replies.len();
        if grants.count() >= majority || replied + broadcast.pending() < majority {
            break;
        }
        if replied >= majority {
            let is_busy = grants.count() + broadcast.pending() < majority;
            broadcast.limit_wait(if is_busy { BUSY_GRACE } else { UNDECIDED_GRACE });
        }
    }

    if grants.count() + busy_replies.len() >= majority {
        return Ok(FirstRound { grants, busy_replies });
    }
    grants.report(&mut tally);
    if state.is_clean() {
        Err(tally.no_quorum())
    } else {
        Err(tally.no_quorum_with_effect())
    }
}

/// Acquires on one node, provided that its grant would count towards a majority.
///
/// The grant does not count in three cases:
///
/// - The node is in *quarantine*: it has restarted so recently that a lock which it has lost may still be valid.
/// - The node is the same server as another node.
/// - The node restarts during the request.
async fn vote(call: QuorumCall, node: usize, step: Acquire, state: Arc<OwnerState>) -> Result<Reply, StepError> {
    let quorum = &call.quorum;
    // `check_uptime` may have to connect first. No acquire has been sent to this node yet, so if the owner id is
    // revoked meanwhile, stop at once instead of waiting for an unreachable node.
    let run = tokio::select! {
        biased;
        run = quorum.nodes[node].check_uptime(&call) => run?,
        () = state.wait_until(OwnerState::is_revoked) => return Err(StepError::none(Cause::Revoked)),
    };

    // The keeper also checks for duplicates when it connects (`Engine::ready`), but misses nodes that are down then.
    if quorum.is_duplicate(node) {
        let cause = Cause::Refused(Refusal::Other, DUPLICATE_NODE.to_owned());
        return Err(StepError::none(cause));
    }

    let acquired = acquire_on_node(&call, node, step, &state).await?;
    if !matches!(acquired, Acquired::Busy(_)) && !quorum.nodes[node].is_in_run(run) {
        let left = quorum.quarantine();
        return Err(StepError::none(Cause::Quarantined { left }));
    }
    Ok(Reply::Acquired(acquired))
}

/// Acquires on one node and updates the owner state. Sends nothing if the owner id was revoked meanwhile.
pub(super) async fn acquire_on_node(
    call: &QuorumCall,
    node: usize,
    mut step: Acquire,
    state: &Arc<OwnerState>,
) -> Result<Acquired, StepError> {
    let _acquiring = state.acquiring(node);
    if state.is_revoked() {
        return Err(StepError::none(Cause::Revoked));
    }

    // The second round writes back a single token, so the acquire must not reserve further ones for local hand-offs.
    step.block = 1;
    // Each node would start its yields at other times, and reply busy during them. Holds would then get only a bare
    // majority.
    step.if_busy.polls_for_ms = None;
    step.requests = state.requests_to(node);
    let answer = call.on_node(node, step.into()).await?.of::<Acquire>()?;

    if let Some(server_time) = answer.server_time_us {
        let quorum = &call.quorum;
        quorum.node_clocks.note(node, server_time, Moment::of(&*quorum.clock));
    }
    if matches!(answer.reply, Acquired::Busy(_)) {
        state.lock().nodes[node].has_replied_busy = true;
    } else {
        state.lock().nodes[node].note_held(answer.server_time_us);
    }
    Ok(answer.reply)
}

/// The second round: makes a majority adopt the hold's token.
///
/// `granted_at` is the server time of the grant from which that token was taken.
///
/// Only the nodes on which the owner holds the lock count, and the script checks that. Any other node may already have
/// granted a lower token to the next holder, so raising its token would come too late.
async fn write_back_token(
    call: &QuorumCall,
    step: &Acquire,
    grants: &NodeGrants,
    token: u64,
    granted_at_us: u64,
) -> Result<(), StepError> {
    let mut broadcast = Broadcast::new();
    let mut tally = NodeTally::new(&call.quorum);
    for node in 0..call.quorum.nodes.len() {
        if grants.has_granted(node, token) {
            tally.set(node, NodeOutcome::Done);
            continue;
        }

        let raise = Operation {
            served_ticket: step.ticket_role.ticket().cloned(),
            ..Operation::new(&step.target, Action::RaiseToken { token, granted_at_us }, &step.owner)
        };
        let call = call.clone();
        broadcast.send(node, async move { call.on_node(node, raise.into()).await.map(drop) });
    }

    while !tally.has_majority() {
        if tally.count(&NodeOutcome::Done) + broadcast.pending() >= call.quorum.majority
            && let Some((node, result)) = broadcast.next().await
        {
            tally.set_result(node, result);
        } else {
            return Err(tally.no_quorum_with_effect());
        }
    }
    Ok(())
}
