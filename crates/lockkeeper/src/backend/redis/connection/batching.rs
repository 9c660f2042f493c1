//! Sends concurrent acquires or releases of different mutexes as one script.
//!
//! Half the cost of an uncontended step is the request itself, on both sides. So once a connection is busy, further
//! steps wait until the runtime has run its other ready tasks, and leave together.
//!
//! A batch script performs only the uncontended steps. It skips all others, and their callers then send them as usual.
//! A step therefore has the same result with and without batching.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use redis::Value;
use tokio::runtime::Handle;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep, timeout_at};

use super::Connection;
use crate::backend::recipes::batch::batch_call;
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::script::ScriptCall;
use crate::backend::redis::reply::{ScriptReply, Status, not_understood, number, place};
use crate::base::lock;
use crate::engine::{Acquired, Answer, Cause, Layout, MUTEX, PLAIN_MUTEX, Released, Reply, Step, StepError};
use crate::error::{Effect, Refusal};

/// Longer batches save little more, and make client and server take turns instead of working at the same time.
const MAX_BATCH_LEN: usize = 16;

/// How many steps are sent alone for each step that a batch skipped. This limits wasted requests to a fifth.
const PAUSE_PER_MISS: usize = 4;

/// How many steps are sent alone after the server refused a batch.
const PAUSE_AFTER_REFUSAL: usize = 10_000;

/// The result of a step in a batch; `None` if it was skipped.
type BatchedResult = Result<Option<Answer>, StepError>;

/// What the steps of a batch have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchKind {
    layout: Layout,
    /// The lease of acquires in milliseconds; `None` for releases.
    lease: Option<u64>,
}

impl BatchKind {
    /// The kind of batch that suits a step. There is none if the client already knows of contention.
    pub(crate) fn of(step: &Step) -> Option<Self> {
        let (spec, lease) = match step {
            Step::Acquire(step)
                if step.block <= 1 && step.waiting.is_none() && step.polls_for == 0 && step.starving.is_none() =>
            {
                (step.target.spec, Some(step.lease))
            }
            Step::Release(step) if step.is_uncontended() => (step.target.spec, None),
            _ => return None,
        };
        let layout = spec.layout;
        (spec == &MUTEX || spec == &PLAIN_MUTEX).then_some(Self { layout, lease })
    }

    pub(crate) fn call(self, steps: &[&Step], window: Window) -> ScriptCall {
        batch_call(self.layout, self.lease, steps, window)
    }
}

/// The batching state of one connection.
pub(super) struct Batcher {
    /// The runtime that drives the connection.
    pub(super) runtime: Handle,
    /// How many steps that suit a batch are unanswered.
    in_flight: AtomicUsize,
    /// How many more steps are sent alone.
    pause: AtomicUsize,
    /// The batches that may still take members.
    open: Mutex<Vec<OpenBatch>>,
}

struct OpenBatch {
    kind: BatchKind,
    members: Vec<BatchMember>,
    /// The task that will send the batch. It is none of the callers, because they may stop polling.
    task: oneshot::Sender<Vec<BatchMember>>,
}

struct BatchMember {
    step: Step,
    window: Window,
    until: Instant,
    result: oneshot::Sender<BatchedResult>,
}

impl Batcher {
    pub(super) fn new() -> Self {
        Self {
            runtime: Handle::current(),
            in_flight: AtomicUsize::new(0),
            pause: AtomicUsize::new(0),
            open: Mutex::default(),
        }
    }

    /// Lets other tasks run until none of them joins the open batch of this kind.
    async fn stops_growing(&self, kind: BatchKind) {
        let mut last_len = None;
        loop {
            tokio::task::yield_now().await;
            let is_ours = |batch: &&OpenBatch| batch.kind == kind;
            let len = lock(&self.open).iter().find(is_ours).map(|batch| batch.members.len());
            if std::mem::replace(&mut last_len, len) == len {
                return;
            }
        }
    }
}

/// A step that suits a batch. It counts as in flight until this is dropped.
pub(in crate::backend::redis) struct BatchCandidate<'a> {
    connection: &'a Arc<Connection>,
    kind: BatchKind,
    ahead: usize,
}

impl<'a> BatchCandidate<'a> {
    pub(crate) fn of(connection: &'a Arc<Connection>, step: &Step) -> Option<Self> {
        let config = &connection.server.config;
        // A script cannot span slots, and a batch has no follow-up commands.
        let is_possible = !config.of_cluster && config.replicas == 0;
        let kind = BatchKind::of(step).filter(|_| is_possible)?;
        let ahead = connection.batcher.in_flight.fetch_add(1, Ordering::Relaxed);
        Some(Self {
            connection,
            kind,
            ahead,
        })
    }

    /// Performs the step in a batch. Returns `None` if the caller must send it alone.
    pub(crate) async fn perform(&self, step: &Step, until: Instant) -> BatchedResult {
        let (server, pause) = (&self.connection.server, &self.connection.batcher.pause);
        let count_down = || pause.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        if self.ahead < server.config.batch_threshold || count_down().is_ok() || !self.connection.may_combine_names() {
            return Ok(None);
        }
        let sent = server.now();
        let window = Window::of(self.connection, sent, until);
        let request = match step {
            Step::Acquire(step) => Some(step.requests.acquiring(sent, window.use_by)?),
            _ => None,
        };
        let (result, receiver) = oneshot::channel();
        self.join(BatchMember {
            step: step.clone(),
            window,
            until,
            result,
        });
        let ended = |_| StepError::possible(Cause::Unreachable("the runtime of the connection ended".to_owned()));
        let result = receiver.await.map_err(ended)?;
        match (request, &result) {
            (Some(request), Ok(Some(_))) => request.answered(),
            (Some(request), Ok(None)) => request.refused(Effect::None),
            (Some(request), Err(error)) if error.is_final() => request.refused(error.effect),
            _ => {}
        }
        match result {
            Err(error) if is_repeated_alone(step, &error) => Ok(None),
            result => result,
        }
    }

    /// Adds the member to the open batch of its kind, or starts one.
    fn join(&self, member: BatchMember) {
        let (batcher, kind) = (&self.connection.batcher, self.kind);
        let mut open = lock(&batcher.open);
        let Some(index) = open.iter().position(|batch| batch.kind == kind) else {
            let ((task, full), mut members) = (oneshot::channel(), Vec::with_capacity(MAX_BATCH_LEN));
            members.push(member);
            open.push(OpenBatch { kind, members, task });
            drop(open);
            let collecting = Collecting {
                connection: Arc::clone(self.connection),
                kind,
                full,
            };
            batcher.runtime.spawn(run(collecting).boxed());
            return;
        };
        open[index].members.push(member);
        if open[index].members.len() == MAX_BATCH_LEN {
            let OpenBatch { members, task, .. } = open.swap_remove(index);
            let _ = task.send(members);
        }
    }
}

/// Whether a step is sent alone after its batch failed.
fn is_repeated_alone(step: &Step, error: &StepError) -> bool {
    match step {
        // A proxy may refuse a batch in words of its own. Repeating an acquire is harmless.
        Step::Acquire(_) => error.is_final(),
        // The forbidden key may be another member's.
        _ => error.effect == Effect::None || matches!(error.cause, Cause::Refused(Refusal::Permission, _)),
    }
}

/// A task's claim on its batch. Dropping it closes the batch, so that no member waits for a runtime that has ended.
struct Collecting {
    connection: Arc<Connection>,
    kind: BatchKind,
    full: oneshot::Receiver<Vec<BatchMember>>,
}

impl Collecting {
    /// Closes the batch and returns its members, unless they have been taken.
    fn close(&mut self) -> Option<Vec<BatchMember>> {
        let mut open = lock(&self.connection.batcher.open);
        match self.full.try_recv() {
            Err(TryRecvError::Empty) => Some(open.extract_if(.., |batch| batch.kind == self.kind).next()?.members),
            full => full.ok(),
        }
    }
}

impl Drop for Collecting {
    fn drop(&mut self) {
        self.close();
    }
}

impl Drop for BatchCandidate<'_> {
    fn drop(&mut self) {
        self.connection.batcher.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Collects a batch, sends it, and gives each member its result.
async fn run(mut collecting: Collecting) {
    let (connection, kind) = (Arc::clone(&collecting.connection), collecting.kind);
    // A full batch leaves at once, so that the server works on it while the next one is collected.
    let full = tokio::select! {
        biased;
        members = &mut collecting.full => members.ok(),
        () = connection.batcher.stops_growing(kind) => None,
        // Only its own worker resumes a task that yields, and another task may block that worker.
        () = sleep(Duration::from_millis(1)) => None,
    };
    let mut members = full.or_else(|| collecting.close()).unwrap_or_default();
    members.retain(|member| !member.result.is_closed());
    let Some(until) = members.iter().map(|member| member.until).max() else {
        return;
    };
    let Ok(outcome) = timeout_at(until, send(&connection, kind, &members)).await else {
        // Each caller reports its own timeout.
        for member in &mut members {
            member.result.closed().await;
        }
        return;
    };
    let pause = match &outcome {
        // A batch of one step saved nothing, but wasted no request.
        Ok(answers) if matches!(answers[..], [Some(_)]) => 1,
        Ok(answers) => PAUSE_PER_MISS * answers.iter().filter(|answer| answer.is_none()).count(),
        Err(_) => PAUSE_AFTER_REFUSAL,
    };
    connection.batcher.pause.fetch_add(pause, Ordering::Relaxed);
    for (index, member) in members.into_iter().enumerate() {
        let result = outcome.as_ref().map(|answers| answers[index].clone());
        let _ = member.result.send(result.map_err(StepError::clone));
    }
}

/// Runs the script of a batch. Returns the answer of each member that it did not skip.
async fn send(
    connection: &Connection,
    kind: BatchKind,
    members: &[BatchMember],
) -> Result<Vec<Option<Answer>>, StepError> {
    // No step may take effect after the use-by time that its caller has recorded.
    let windows = members.iter().map(|member| member.window);
    let window = windows.min_by_key(|window| window.use_by).ok_or_else(not_understood)?;
    let steps: Vec<_> = members.iter().map(|member| &member.step).collect();
    let ((script, command), sent) = (kind.call(&steps, window), connection.server.now());
    let (value, _) = connection.evaluate(script, &command, &Vec::new).await?;
    let reply = ScriptReply::parse(&value)?;
    let server_time = reply.server_time;
    connection.offset.learn(server_time, sent, connection.server.now());
    let (token, exceptions) = match (kind.lease, reply.rest) {
        (Some(_), [token, exceptions @ ..]) => (Some(number(token).ok_or_else(not_understood)?), exceptions),
        (_, exceptions) => (None, exceptions),
    };
    let answer = |receivers| {
        let reply = match token {
            Some(token) => Reply::Acquired(Acquired::granted(token, 1)),
            None => Reply::Released(Released::Freed { receivers }),
        };
        Answer::new(reply, sent, server_time)
    };
    let mut answers = vec![(reply.status == Status::Done).then(|| answer(0)); steps.len()];
    for exception in exceptions.chunks(2) {
        let [index, receivers @ Value::Int(_)] = exception else {
            return Err(not_understood());
        };
        *place(index)
            .and_then(|index| answers.get_mut(index))
            .ok_or_else(not_understood)? = number(receivers).map(answer);
    }
    Ok(answers)
}
