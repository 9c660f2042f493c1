//! Applies moves to both engines and compares the results.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lockkeeper_testkit::RedisServer;

use super::Alteration;
use super::moves::{Move, Moves, PROCESS, fair_waiters};
use super::sides::Sides;
use super::tally::Tally;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::engine::{
    Acquired, Cause, Engine, Inspect, Notice, Reply, Step, StepError, StepOrigin, Subscription, Target,
};

/// Only replies are compared, however long a busy machine takes for them.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_mins(1);

/// How many of the latest moves a disagreement reports.
const HISTORY: usize = 40;

// The indices in a pair that has one value for each engine.
const REDIS: usize = 0;
const EMBEDDED: usize = 1;

/// Where the two engines differ.
pub(super) struct Disagreement {
    what: String,
    history: VecDeque<String>,
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\nthe moves that led there, the last one first:", self.what)?;
        self.history.iter().rev().try_for_each(|line| writeln!(f, "  {line}"))
    }
}

/// One walk on both sides.
pub(super) struct Walk<'a> {
    sides: Sides<'a>,
    altered: Alteration,
    history: VecDeque<String>,
    tally: Tally,
    /// The subscriptions of both engines to each channel.
    subscriptions: Vec<[Subscription; 2]>,
    /// Their counts of signals at the start.
    counts: Vec<[u64; 2]>,
    /// The hand-off messages of the embedded engine on each channel.
    handoffs: Vec<Vec<Notice>>,
}

impl<'a> Walk<'a> {
    pub(super) async fn begin(server: &'a RedisServer, now: u64, targets: &[Arc<Target>], altered: Alteration) -> Self {
        let sides = Sides::begin(server, now).await;
        let mut subscriptions = Vec::new();

        for channel in &channels_to_subscribe(targets) {
            let pair = [sides.redis.listen(channel), sides.embedded.listen(channel)];
            for subscription in &pair {
                subscription.channel().becomes_live().await;
            }
            subscriptions.push(pair);
        }

        let counts = subscriptions
            .iter()
            .map(|pair| pair.each_ref().map(|one| one.channel().count()))
            .collect();
        Self {
            sides,
            altered,
            history: VecDeque::new(),
            tally: Tally::default(),
            handoffs: vec![Vec::new(); subscriptions.len()],
            subscriptions,
            counts,
        }
    }

    fn disagree(&self, what: String) -> Disagreement {
        Disagreement {
            what,
            history: self.history.clone(),
        }
    }

    /// Makes the next move.
    pub(super) async fn advance(&mut self, moves: &mut Moves) -> Result<(), Disagreement> {
        self.sides.lapse(moves.pause());
        let next = moves.next(self.sides.now);

        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(format!("at {}: {next}", self.sides.now / 1_000));

        match next {
            Move::Step(step) => self.step(&step, moves).await?,
            Move::Lapse(milliseconds) => self.sides.lapse(milliseconds),
            Move::Write { key, value, life } => self.sides.write(&key, &value, life).await,
            Move::Remove(key) => self.sides.remove(&key).await,
            Move::CompareAll => self.compare_all(moves).await?,
        }
        Ok(())
    }

    fn compare<T: PartialEq + fmt::Debug>(&self, what: &str, reported: &T, expected: &T) -> Result<(), Disagreement> {
        if reported == expected {
            return Ok(());
        }
        Err(self.disagree(format!("{what}\nredis    {reported:?}\nembedded {expected:?}")))
    }

    async fn step(&mut self, step: &Step, moves: &mut Moves) -> Result<(), Disagreement> {
        // The step alone then decides whether the cheap requests are tried.
        self.sides.redis.forget_contention();
        let reported = self
            .sides
            .redis
            .perform(StepOrigin::Caller, step.clone(), LONG_TIMEOUT)
            .await;

        let mut expected_step = step.clone();
        (self.altered)(&mut expected_step);
        let expected = self.sides.expected(expected_step);

        for (pair, handoffs) in self.subscriptions.iter().zip(&mut self.handoffs) {
            while let Some(message) = pair[EMBEDDED].channel().next_notice() {
                self.tally.count_handoff(&message);
                handoffs.push(message);
            }
        }

        let reported = reported.map(|answer| answer.reply);
        if let Step::Acquire(acquire) = step
            && let Ok(Reply::Acquired(Acquired::Granted { .. })) = &reported
        {
            moves.note_granted(&acquire.target, &acquire.owner);
        }

        self.tally.count(step, &reported);
        if let Some(line) = self.history.back_mut() {
            *line += &format!(": {reported:?}");
        }

        self.compare("the reply", &comparable(reported), &comparable(expected))
    }

    /// Compares every key's TTL, every name's inspection, the tokens and the yield records.
    async fn compare_all(&mut self, moves: &mut Moves) -> Result<(), Disagreement> {
        let mut reported = self.sides.on_redis.ttls().await;
        let mut expected = self.sides.embedded.ttls();
        for (key, ttl) in reported.clone() {
            if expected.get(&key) == Some(&ttl) {
                reported.remove(&key);
                expected.remove(&key);
            }
        }
        self.compare("the TTLs that differ", &reported, &expected)?;

        let reported = self.sides.on_redis.scores(CLOCK_KEY).await;
        self.compare(CLOCK_KEY, &reported, &self.sides.embedded.scores(CLOCK_KEY))?;

        for target in moves.targets().to_vec() {
            self.step(&Step::Inspect(Inspect::of(target.name.clone())), moves)
                .await?;
            for key in [target.grant_key(), target.peer_token_key(), target.yield_key()] {
                let reported = self.sides.on_redis.text(key).await;
                self.compare(key, &reported, &self.sides.embedded.text(key))?;
            }
        }

        Ok(())
    }

    /// Checks that both engines published the same signals.
    pub(super) async fn end(self) -> Result<Tally, Disagreement> {
        self.sides.wait_for_signals().await;

        for ((pair, counts), handoffs) in self.subscriptions.iter().zip(&self.counts).zip(&self.handoffs) {
            let since = |side: usize| pair[side].channel().count().saturating_sub(counts[side]);
            let expected = since(EMBEDDED);
            let what = format!("{expected} signals on {}", pair[EMBEDDED].channel().name());

            if since(REDIS) != expected {
                return Err(self.disagree(format!("redis sent {} instead of {what}", since(REDIS))));
            }

            // A channel keeps only its latest hand-off messages, and those of Redis are read only now.
            let reported: Vec<_> = std::iter::from_fn(|| pair[REDIS].channel().next_notice()).collect();
            if !handoffs.ends_with(&reported) || reported.is_empty() != handoffs.is_empty() {
                return Err(self.disagree(format!("redis    {reported:?}\nembedded {handoffs:?}")));
            }
        }

        Ok(self.tally)
    }
}

/// Leaves some channels out, so that steps meet both channels with a subscriber and channels without one.
fn channels_to_subscribe(targets: &[Arc<Target>]) -> Vec<String> {
    let (fair, targets) = targets.split_last().expect("the last target is for fair waiters");

    let lock_channels: BTreeSet<_> = targets.iter().map(|target| target.channel().to_owned()).collect();
    let mut chosen: Vec<_> = lock_channels.into_iter().step_by(2).collect();

    // The process channels of all `QUEUE_NAMES`, which contain "line", and of every second other name.
    let queued = targets.iter().filter(|target| target.hands_off_remotely());
    let process_channels: BTreeSet<_> = queued.map(|target| target.process_channel(PROCESS)).collect();
    let (of_queue_names, of_other_names): (Vec<_>, Vec<_>) = process_channels
        .into_iter()
        .partition(|channel| channel.contains("line"));
    chosen.extend(of_queue_names);
    chosen.extend(of_other_names.into_iter().step_by(2));

    for waiter in fair_waiters().iter().skip(2) {
        chosen.push(fair.waiter_channel(waiter.as_str()));
    }
    chosen
}

/// Removes what the engines need not agree on: the order of holders, and the message of an error.
fn comparable(mut outcome: Result<Reply, StepError>) -> Result<Reply, StepError> {
    match &mut outcome {
        Ok(Reply::Inspected(inspection)) => inspection.holders.sort_by(|a, b| a.owner.cmp(&b.owner)),
        Err(StepError {
            cause: Cause::Refused(_, detail),
            ..
        }) => detail.clear(),
        _ => {}
    }
    outcome
}
