//! Applies moves to both engines and compares the results.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkeeper_testkit::{RedisServer, wait_until};

use super::Alteration;
use super::moves::{Move, Moves, PROCESS, fair_waiters};
use super::sides::Sides;
use super::tally::Tally;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::base::lease::whole_milliseconds;
use crate::engine::{
    Acquired, Cause, Engine, Inspect, Lane, Notice, Outcome, ParticipantState, Released, Reply, Step, StepError,
    Subscription, Target,
};

/// Times may differ by this plus the delay of the call. Redis counts an expiry from its command, which may run later
/// than the time that the script returns.
const TOLERANCE: Duration = Duration::from_millis(25);

/// If a key expires within this time of a step, plus the step's delay, either reply is right.
const UNSURE: Duration = Duration::from_millis(40);

/// After a slower call, the embedded engine adopts the server's TTLs.
const QUICK: Duration = Duration::from_millis(10);

/// The limit of every request. Only replies are compared, however long a busy machine takes for them.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

const HISTORY: usize = 40;

/// Where the two engines differ.
pub(super) struct Disagreement {
    what: String,
    history: VecDeque<String>,
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the last moves, and where they led:")?;
        for line in &self.history {
            writeln!(f, "  {line}")?;
        }
        write!(f, "{}", self.what)
    }
}

/// One walk on both sides.
pub(super) struct Walk {
    sides: Sides,
    altered: Alteration,
    history: VecDeque<String>,
    tally: Tally,
    heard: Vec<[Subscription; 2]>,
    counts: Vec<[u64; 2]>,
    /// The hand-off messages of the embedded engine on each channel.
    handoffs: Vec<Vec<Notice>>,
}

impl Walk {
    pub(super) async fn begin(server: &RedisServer, number: u32, targets: &[Arc<Target>], altered: Alteration) -> Self {
        let sides = Sides::begin(server, number).await;
        let mut heard = Vec::new();
        // Some channels have a listener and some have none.
        let (fair, targets) = targets.split_last().expect("the last target is for fair waiters");
        let waiters = fair_waiters().map(|waiter| fair.waiter_channel(waiter.as_str()));
        let channels: BTreeSet<_> = targets.iter().map(|target| target.channel().to_owned()).collect();
        let queued = || targets.iter().filter(|target| target.hands_off_remotely());
        let ears: BTreeSet<_> = queued().map(|target| target.process_channel(PROCESS)).collect();
        for channel in &channels
            .into_iter()
            .step_by(2)
            .chain(ears.iter().filter(|ear| ear.contains("line")).cloned())
            .chain(ears.iter().filter(|ear| !ear.contains("line")).step_by(2).cloned())
            .chain(waiters.into_iter().skip(2))
            .collect::<Vec<_>>()
        {
            let pair = [sides.redis.listen(channel), sides.embedded.listen(channel)];
            for subscription in &pair {
                let live = subscription.channel().becomes_live();
                tokio::time::timeout(PATIENCE, live)
                    .await
                    .expect("the subscription is confirmed");
            }
            heard.push(pair);
        }
        let counts = heard
            .iter()
            .map(|pair| pair.each_ref().map(|one| one.channel().count()))
            .collect();
        Self {
            sides,
            altered,
            history: VecDeque::new(),
            tally: Tally::default(),
            handoffs: vec![Vec::new(); heard.len()],
            heard,
            counts,
        }
    }

    fn disagree(&self, what: String) -> Disagreement {
        Disagreement {
            what,
            history: self.history.clone(),
        }
    }

    pub(super) async fn make(&mut self, next: &Move, moves: &mut Moves) -> Result<(), Disagreement> {
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(next.to_string());
        let began = Instant::now();
        if self.sides.embedded.is_near_an_expiry(UNSURE * 4) {
            self.sides.lapse(UNSURE * 8, UNSURE).await;
        }
        match next {
            Move::Step(step) => self.step(step, moves).await?,
            Move::Lapse(span) => self.sides.lapse(*span, UNSURE).await,
            Move::Write { key, value, life } => self.sides.write(key, value, *life).await,
            Move::Remove(key) => self.sides.remove(key).await,
            Move::CompareAll => self.compare_all(moves).await?,
        }
        if began.elapsed() > QUICK {
            self.catch_up(began.elapsed()).await;
        }
        Ok(())
    }

    /// Adopts the server's expiries where the delay `held_up` explains the difference.
    async fn catch_up(&mut self, held_up: Duration) {
        self.tally.caught_up += 1;
        for _ in 0..100 {
            let began = Instant::now();
            let ttls = self.sides.ttls_on_redis().await;
            if began.elapsed() < QUICK {
                if self.sides.embedded.is_near_an_expiry(UNSURE + held_up) {
                    self.start_over().await;
                }
                self.sides.embedded.adopt_ttls(&ttls, TOLERANCE + held_up);
                return;
            }
        }
        self.start_over().await;
    }

    /// Clears both engines after a delay has made the order of an expiry and a step unknown.
    async fn start_over(&mut self) {
        self.tally.started_over += 1;
        // The server reads any late duplicate request before the second clear.
        self.sides.clear().await;
        self.sides.clear().await;
    }

    async fn step(&mut self, step: &Step, moves: &mut Moves) -> Result<(), Disagreement> {
        let (began, requests) = (Instant::now(), self.sides.redis.round_trips());
        let reported = self.sides.redis.perform(Lane::Foreground, step.clone(), PATIENCE).await;
        if let Ok(answer) = &reported {
            self.sides.set_time(answer.stamp);
        }
        let held_up = began.elapsed();
        // If the request was hedged, the first one may have run at an unknown time.
        let is_repeated = held_up > QUICK && self.sides.redis.round_trips() > requests + 1;
        if is_repeated || self.sides.embedded.is_near_an_expiry(UNSURE + held_up) {
            self.start_over().await;
            return Ok(());
        }
        let mut expected_step = step.clone();
        (self.altered)(&mut expected_step);
        let expected = self.sides.embedded.perform_now(expected_step);
        for (pair, handoffs) in self.heard.iter().zip(&mut self.handoffs) {
            while let Some(message) = pair[1].channel().next_notice() {
                self.tally.count_handoff(&message);
                handoffs.push(message);
            }
        }
        let reported = reported.map(|answer| answer.reply);
        let expected = expected.map(|answer| answer.reply);
        if let Step::Acquire(acquire) = step
            && let Ok(Reply::Acquired(Acquired::Granted { .. } | Acquired::GrantedAll { .. })) = &reported
        {
            moves.note_granted(&acquire.target, &acquire.owner);
        }
        self.tally.count(step, &reported);
        if let Some(line) = self.history.back_mut() {
            *line += &format!(": {reported:?}");
        }
        let (reported, expected) = (self.without_times(reported), self.without_times(expected));
        let (times, expected_times) = (reported.1, expected.1);
        if reported.0 != expected.0 || !self.times_agree(&times, &expected_times, held_up) {
            return Err(self.disagree(format!(
                "redis    {:?} {times:?}\nembedded {:?} {expected_times:?}",
                reported.0, expected.0
            )));
        }
        Ok(())
    }

    /// Compares every key's TTL, every name's inspection, the tokens and the yield records.
    async fn compare_all(&mut self, moves: &mut Moves) -> Result<(), Disagreement> {
        let began = Instant::now();
        let on_redis = self.sides.ttls_on_redis().await;
        let held_up = began.elapsed();
        let embedded = self.sides.embedded.ttls();
        if self.sides.embedded.is_near_an_expiry(UNSURE + held_up) {
            self.start_over().await;
            return Ok(());
        }
        let keys_agree = on_redis.keys().eq(embedded.keys());
        let (times, expected): (Vec<_>, Vec<_>) = (
            on_redis.values().copied().collect(),
            embedded.values().copied().collect(),
        );
        if !keys_agree || !self.times_agree(&times, &expected, held_up) {
            return Err(self.disagree(format!("redis    {on_redis:?}\nembedded {embedded:?}")));
        }
        let (reported, expected) = (
            self.sides.scores_on_redis(CLOCK_KEY).await,
            self.sides.embedded.scores(CLOCK_KEY),
        );
        if reported != expected {
            return Err(self.disagree(format!("{CLOCK_KEY}\nredis    {reported:?}\nembedded {expected:?}")));
        }
        for target in moves.targets().to_vec() {
            let name = target.name.clone();
            let began = Instant::now();
            self.step(&Step::Inspect(Inspect(name)), moves).await?;
            for key in [target.token_key(), target.peer_token_key(), target.yield_key()] {
                let reported = self.sides.text_on_redis(key).await;
                let expected = self.sides.embedded.text(key);
                if reported != expected && !self.sides.embedded.is_near_an_expiry(UNSURE * 4 + began.elapsed()) {
                    return Err(self.disagree(format!("{key}\nredis    {reported:?}\nembedded {expected:?}")));
                }
            }
        }
        Ok(())
    }

    /// Checks that both engines published the same signals.
    pub(super) async fn end(self) -> Result<Tally, Disagreement> {
        if self.tally.started_over > 0 {
            // A skipped step may have published on one engine only.
            return Ok(self.tally);
        }
        for ((pair, counts), handoffs) in self.heard.iter().zip(&self.counts).zip(&self.handoffs) {
            let since = |side: usize| pair[side].channel().count().saturating_sub(counts[side]);
            let expected = since(1);
            let what = format!("{expected} signals on {}", pair[1].channel().name());
            wait_until(&what, PATIENCE, async || {
                if since(0) >= expected { Ok(()) } else { Err(since(0)) }
            })
            .await;
            if since(0) != expected {
                return Err(self.disagree(format!("redis sent {} instead of {what}", since(0))));
            }
            // Only the last ones are kept.
            let reported: Vec<_> = std::iter::from_fn(|| pair[0].channel().next_notice()).collect();
            if !handoffs.ends_with(&reported) || reported.is_empty() != handoffs.is_empty() {
                return Err(self.disagree(format!("redis    {reported:?}\nembedded {handoffs:?}")));
            }
        }
        Ok(self.tally)
    }

    fn times_agree(&mut self, reported: &[Option<u64>], expected: &[Option<u64>], held_up: Duration) -> bool {
        reported.len() == expected.len()
            && reported.iter().zip(expected).all(|pair| match pair {
                (Some(reported), Some(expected)) => {
                    let difference = reported.abs_diff(*expected);
                    self.tally.note_time(difference);
                    Duration::from_millis(difference) <= TOLERANCE + held_up
                }
                (reported, expected) => reported == expected,
            })
    }

    /// Removes the times from a reply, which are compared with a tolerance, and the messages of errors.
    fn without_times(&self, mut outcome: Result<Reply, StepError>) -> (Result<Reply, StepError>, Vec<Option<u64>>) {
        let mut times = Vec::new();
        match &mut outcome {
            Ok(Reply::Acquired(Acquired::Busy(busy))) => {
                times.push(busy.time_left.take());
                times.push(busy.retry_after.take());
            }
            Ok(Reply::Operated(Outcome::Latch { time_left, .. })) => times.push(time_left.take()),
            Ok(Reply::Released(Released::Cooldown { time_left })) => times.push(time_left.take()),
            Ok(Reply::Operated(Outcome::ParticipantState(ParticipantState::Waiting { time_left, .. }))) => {
                times.push(time_left.take());
            }
            Ok(Reply::Inspected(inspection)) => {
                times.push(inspection.cooldown.take().map(whole_milliseconds));
                inspection.holders.sort_by(|a, b| a.owner.cmp(&b.owner));
                for holder in &mut inspection.holders {
                    times.push(holder.held_for.take().map(whole_milliseconds));
                }
                times.extend(
                    inspection
                        .holders
                        .iter_mut()
                        .map(|holder| holder.time_left.take().map(whole_milliseconds)),
                );
                times.extend(
                    inspection
                        .waiting
                        .iter_mut()
                        .map(|waiter| waiter.time_left.take().map(whole_milliseconds)),
                );
            }
            Err(StepError {
                cause: Cause::Refused(_, detail),
                ..
            }) => detail.clear(),
            _ => {}
        }
        (outcome, times)
    }
}
