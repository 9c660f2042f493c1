//! Sends concurrent writes of different names as one request, which the servers store with one disk write.
//!
//! Most of the cost of a write is the request itself. So while many writes are unanswered, further ones form a *group*,
//! which leaves at the next reply. A lone write never waits.
//!
//! A write has the same result in a group as alone. A group has at most one write for each name, so the changes of a
//! name never share a revision. If the store refuses a whole group, each write is sent again alone.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::store::SessionFuture;
use crate::base::lock;
use crate::base::random::HashSet;
use crate::engine::{Cause, StepError};
use crate::error::{Effect, Refusal};

/// So many concurrent writes are sent alone. With fewer, the wait for a group would cost more than the group saves.
const MAX_ALONE: usize = 8;

/// How long writes are still grouped after there were more. The reply to a large group briefly leaves few in flight.
const BUSY_FOR: Duration = Duration::from_millis(100);

/// A group leaves after this time if no reply arrives, so that a distant or silent server does not hold it back.
const MAX_WAIT: Duration = Duration::from_millis(1);

/// Small groups stay possible after many refusals, because only a group that succeeds raises the capacity again.
const MIN_CAPACITY: usize = 4;

/// A store that can make several independent writes in one request.
pub(super) trait GroupSender: Sync {
    /// A write may be sent after its future was dropped. So it must carry the condition that
    /// [`settle`](super::store::Session::settle) invalidates.
    type Write: Clone + Send;
    type Reply: Send;

    fn send_alone(&self, write: Self::Write) -> SessionFuture<'_, Self::Reply>;

    /// Applies or refuses each write by itself, and returns their replies in order.
    fn send_group(&self, writes: Vec<Self::Write>) -> SessionFuture<'_, Vec<Self::Reply>>;
}

/// Forms the groups of one store.
pub(super) struct Grouping<S: GroupSender> {
    /// The largest sum of the sizes in a group, in a unit of the store's choice.
    max_capacity: usize,
    state: Mutex<GroupingState<S>>,
}

struct GroupingState<S: GroupSender> {
    /// The writes that have no result yet, including those in the open group.
    in_flight: usize,
    busy_until: Instant,
    /// It shrinks when a group exceeds a limit, which a server may have set lower. Then it grows slowly.
    capacity: usize,
    open: Option<OpenGroup<S>>,
}

/// The group that still takes writes. Its first caller sends it once this is dropped.
struct OpenGroup<S: GroupSender> {
    names: HashSet<String>,
    size: usize,
    members: mpsc::UnboundedSender<GroupMember<S>>,
}

struct GroupMember<S: GroupSender> {
    write: S::Write,
    size: usize,
    outcome: oneshot::Sender<GroupOutcome<S>>,
}

impl<S: GroupSender> GroupMember<S> {
    fn finish(self, result: Result<S::Reply, StepError>) {
        drop(self.outcome.send(GroupOutcome::Done(result)));
    }

    /// Returns the write to its caller, which sends it.
    fn send_alone(self) {
        drop(self.outcome.send(GroupOutcome::SendAlone(self.write)));
    }
}

type JoinedMembers<S> = mpsc::UnboundedReceiver<GroupMember<S>>;

enum GroupOutcome<S: GroupSender> {
    Done(Result<S::Reply, StepError>),
    SendAlone(S::Write),
}

/// Counts a write as in flight. Dropping it makes the open group leave.
struct InFlightSlot<'a, S: GroupSender>(&'a Grouping<S>);

impl<S: GroupSender> Drop for InFlightSlot<'_, S> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.in_flight -= 1;
        state.open = None;
    }
}

impl<S: GroupSender> Grouping<S> {
    pub(super) fn new(max_capacity: usize) -> Self {
        let state = GroupingState {
            in_flight: 0,
            busy_until: Instant::now(),
            capacity: max_capacity,
            open: None,
        };
        Self {
            max_capacity,
            state: Mutex::new(state),
        }
    }

    /// Makes a write that concerns `names`.
    ///
    /// If the future of a group's first write is dropped, the others fail as if their reply was lost.
    pub(super) async fn send(
        &self,
        sender: &S,
        names: &[&str],
        size: usize,
        write: S::Write,
    ) -> Result<S::Reply, StepError> {
        let (outcome, receiver) = oneshot::channel();
        lock(&self.state).in_flight += 1;
        let _slot = InFlightSlot(self);
        if let Some(joined) = self.join(names, GroupMember { write, size, outcome }) {
            self.lead(sender, joined).boxed().await;
        }
        let abandoned = |_| StepError::possible(Cause::Unreachable("the request was abandoned".to_owned()));
        match receiver.await.map_err(abandoned)? {
            GroupOutcome::Done(result) => result,
            GroupOutcome::SendAlone(write) => sender.send_alone(write).await,
        }
    }

    /// Adds a member to the open group, if it suits one. Returns the group if it is new, and the caller must lead it.
    fn join(&self, names: &[&str], member: GroupMember<S>) -> Option<JoinedMembers<S>> {
        let state = &mut *lock(&self.state);
        let (size, capacity, now) = (member.size, state.capacity, Instant::now());
        if state.in_flight > MAX_ALONE {
            state.busy_until = now + BUSY_FOR;
        }
        if state.in_flight == 1 || now >= state.busy_until || size > capacity / 2 {
            member.send_alone();
            return None;
        }
        // A group that has the name leaves first, so that the callers of one name keep their order.
        let fits = |open: &OpenGroup<S>| {
            let has_name = names.iter().any(|name| open.names.contains(*name));
            !has_name && open.size + size <= capacity && !open.members.is_closed()
        };
        let mut new_group = None;
        let mut open = state.open.take().filter(fits).unwrap_or_else(|| {
            let (members, joined) = mpsc::unbounded_channel();
            new_group = Some(joined);
            OpenGroup {
                names: HashSet::default(),
                size: 0,
                members,
            }
        });
        open.names.extend(names.iter().map(|&name| name.to_owned()));
        open.size += size;
        if let Err(too_late) = open.members.send(member) {
            too_late.0.send_alone();
        }
        state.open = Some(open);
        new_group
    }

    /// Collects a group, sends it, and gives each member its outcome.
    async fn lead(&self, sender: &S, mut joined: JoinedMembers<S>) {
        let mut members = Vec::new();
        let all_joined = async { while joined.recv_many(&mut members, usize::MAX).await > 0 {} };
        drop(timeout(MAX_WAIT, all_joined).await);
        joined.close();
        joined.recv_many(&mut members, usize::MAX).await;
        if members.len() == 1 {
            return members.remove(0).send_alone();
        }
        let writes = members.iter().map(|member| member.write.clone()).collect();
        match sender.send_group(writes).await {
            Ok(replies) => {
                let capacity = &mut lock(&self.state).capacity;
                *capacity = self.max_capacity.min(*capacity + 1);
                for (member, reply) in members.into_iter().zip(replies) {
                    member.finish(Ok(reply));
                }
            }
            // The cause may be the name of any one member, or the size of the group.
            Err(error) if error.effect == Effect::None && matches!(error.cause, Cause::Refused(..)) => {
                if matches!(error.cause, Cause::Refused(Refusal::Other, _)) {
                    let size: usize = members.iter().map(|member| member.size).sum();
                    lock(&self.state).capacity = MIN_CAPACITY.max(size / 2);
                }
                members.into_iter().for_each(GroupMember::send_alone);
            }
            Err(error) => members.into_iter().for_each(|member| member.finish(Err(error.clone()))),
        }
    }
}

impl<S: GroupSender> fmt::Debug for Grouping<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grouping").finish_non_exhaustive()
    }
}
