use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::WaitQueue;
use super::state::{Next, Pause, QueueState};
use super::waiter::Waiter;
use crate::base::clock::Moment;
use crate::engine::{HandoffMessage, Lane, Subscription, Topic};
use crate::service::attempt::{Attempt, Outcome};
use crate::service::hold::{Grant, Hold};
use crate::service::request::Request;
use crate::service::waiting::{self, longest_jittered, sleep_until};

/// The task that asks the server for the first caller in the queue. It runs on the keeper's own thread, so that a caller that is not polled,
/// or whose runtime has ended, never stops the others. It ends when nobody waits.
pub(super) async fn run(queue: Arc<WaitQueue>) {
    let mut dispatcher = Dispatcher {
        queue,
        subscription: None,
        process_channels: Vec::new(),
        messages: 0,
    };
    loop {
        let queue = Arc::clone(&dispatcher.queue);
        let now = queue.core.now();
        if let Some((entry, grant)) = dispatcher.handed_off(now) {
            dispatcher.granted(&entry, grant, now);
            continue;
        }
        match queue.update_at(now, |state| state.next(&queue.core.settings, now)) {
            Next::Stop(entry) => {
                if let Some(entry) = entry {
                    queue.revoke_begun(&entry);
                }
                return;
            }
            Next::TakeBack(waiter) => {
                if let Some(turn) = waiter.evict() {
                    tracing::debug!(name = %queue.target.name, "a turn that nobody took is passed on");
                    drop(turn);
                }
            }
            Next::Pause(pause, hold) => dispatcher.wait(pause, hold.as_ref()).await,
            Next::Subscribe(topic) => dispatcher.subscribe(topic).await,
            Next::Attempt { waiter, block } => dispatcher.attempt(&waiter, block).await,
        }
    }
}

struct Dispatcher {
    queue: Arc<WaitQueue>,
    subscription: Option<Subscription>,
    /// The channel on which this process is told that the lock was handed off to it, and that of all processes in the server's queue.
    process_channels: Vec<Subscription>,
    /// The count of messages on the first of them when it was last read.
    messages: u64,
}

impl Dispatcher {
    /// Waits for a signal or the timer, whichever is first: the timer is the guarantee, the signal is the speed.
    async fn wait(&self, pause: Pause, hold: Option<&Arc<Hold>>) {
        let core = &self.queue.core;
        if pause.until <= core.clock_now() {
            return;
        }
        let signalled = async {
            match (&self.subscription, pause.seen) {
                (Some(subscription), Some(seen)) => subscription.channel().signalled(seen).await,
                _ => pending().await,
            }
        };
        let handed_off = async {
            match self.process_channels.first() {
                Some(subscription) => subscription.channel().changed(self.messages).await,
                None => pending().await,
            }
        };
        let hold_changed = async {
            let Some(hold) = hold else { return pending().await };
            let mut changed = pin!(hold.changes().notified());
            changed.as_mut().enable();
            if hold.is_live() {
                changed.await;
            }
        };
        tokio::select! {
            () = handed_off => {}
            () = signalled => {}
            () = hold_changed => {}
            () = self.queue.changed.notified() => {}
            () = sleep_until(core, pause.until) => {}
        }
    }

    async fn attempt(&self, waiter: &Arc<Waiter>, block: u32) {
        let (queue, request) = (&self.queue, &waiter.request);
        let core = &queue.core;
        let attempt = self.attempt_for(request, waiter.since, block);
        // Read before the attempt is sent: a signal that overtakes its answer must count.
        let subscription = self.subscription.as_ref();
        let seen = subscription.map(|subscription| subscription.channel().seen(attempt.has_entry()));
        let began = core.clock_now();
        let until = queue.lock().attempt_until(request, &core.settings, began);
        let outcome = tokio::select! {
            outcome = attempt.run(core, Lane::Background, until) => outcome,
            () = queue.deserted() => return queue.revoke_in_order(&attempt),
        };
        let now = core.now();
        match outcome {
            Outcome::Granted(grant) => self.granted(&attempt, grant, now),
            Outcome::Busy(mut busy) => {
                // Before anything is waited for: what some nodes of a quorum granted stands in the way of others.
                queue.keep(&attempt);
                if self.queue.target.spec.hands_off_remotely() && attempt.has_entry() {
                    // An attempt that was not kept gets a new entry at once.
                    let again = if attempt.is_open() { 1 } else { attempt.retry_after() };
                    busy.retry_after = Some(busy.retry_after.map_or(again, |sooner| sooner.min(again)));
                }
                queue.update(|state| {
                    state.count_attempt(waiter);
                    state.refused(waiter, busy, seen, &core.settings, now);
                });
            }
            Outcome::Failed(error) => {
                queue.keep(&attempt);
                queue.update(|state| state.failed(request, error, began, &core.settings, now));
            }
        }
    }

    fn granted(&self, attempt: &Attempt, grant: Grant, now: Moment) {
        let queue = &self.queue;
        let Some(hold) = queue.install(grant, now) else {
            return queue.revoke_in_order(attempt);
        };
        if !queue.hand_off(&hold, now) {
            // Nobody wants it any more.
            match queue.give_up(&hold, true, now) {
                Ok(()) => queue.release(&hold),
                Err(_) => queue.revoke(attempt),
            }
        }
    }

    /// The attempt that has an entry in the server's queue, if it is what `request` wants; else a new one.
    fn attempt_for(&self, request: &Request, since: Moment, block: u32) -> Arc<Attempt> {
        let queue = &self.queue;
        let pause = self.pause_in_queue(request);
        let entry = queue.update(QueueState::take_entry);
        if let Some(entry) = entry {
            if pause.is_some_and(|pause| entry.suits(request, block, pause)) {
                entry.begin_round();
                return entry;
            }
            queue.revoke(&entry);
        }
        let attempt = Attempt::new(&queue.core, &queue.target, request, block);
        Arc::new(match pause {
            Some(pause) => attempt.waiting_since(since).polling(pause),
            None => attempt,
        })
    }

    /// How long a caller pauses at most between two attempts while it has an entry in the server's queue; zero if it is woken by a message. `None` if there
    /// can be no entry.
    fn pause_in_queue(&self, request: &Request) -> Option<Duration> {
        let (target, core) = (&self.queue.target, &self.queue.core);
        if !target.spec.hands_off_remotely() {
            return Some(Duration::ZERO);
        }
        if !core.engine.hands_off() {
            return None;
        }
        if let Some(polling) = request.polling {
            return Some(polling.longest_pause());
        }
        let is_live = |one: &Subscription| one.channel().is_live();
        let is_woken = is_live(self.subscription.as_ref()?) && self.process_channels.iter().all(is_live);
        Some(if is_woken {
            Duration::ZERO
        } else {
            longest_jittered(core.settings.recheck_unsubscribed)
        })
    }

    /// Reads what this process was told, and returns a lock that was handed off to it.
    fn handed_off(&mut self, now: Moment) -> Option<(Arc<Attempt>, Grant)> {
        let channel = self.process_channels.first()?.channel();
        // Read before the messages: one that comes later must wake.
        self.messages = channel.count();
        while let Some(message) = channel.next_handoff() {
            match message {
                HandoffMessage::Granted(owner, grant) => {
                    let grant = self.queue.update(|state| state.handed_off(&owner, grant, now));
                    if grant.is_some() {
                        return grant;
                    }
                }
                HandoffMessage::RetryAfter(after) => {
                    let moment = now.plus(after + Duration::from_millis(1));
                    self.queue.update(|state| state.look_by(moment));
                }
            }
        }
        None
    }

    /// Subscribes and waits until that is confirmed, or a second; then the next attempt closes the race with a release.
    async fn subscribe(&mut self, topic: Topic) {
        let queue = &self.queue;
        let core = &queue.core;
        if queue.target.spec.hands_off_remotely() && core.engine.hands_off() && self.process_channels.is_empty() {
            let process = core.owners.process();
            let topics = [Topic::Handoff { process }, Topic::Queue];
            let subscriptions = topics.map(|topic| core.engine.subscribe(&queue.target, &topic));
            // Earlier messages were for waiters that have gone.
            while subscriptions[0].channel().next_handoff().is_some() {}
            self.process_channels = subscriptions.into();
        }
        let subscription = waiting::subscribe(core, &queue.target, &topic, queue.deserted()).await;
        queue.update(|state| state.subscribed(topic, subscription.channel()));
        self.subscription = Some(subscription);
    }
}

impl WaitQueue {
    /// Ends when nobody waits any more.
    async fn deserted(&self) {
        while !self.lock().is_deserted() {
            self.changed.notified().await;
        }
    }
}
