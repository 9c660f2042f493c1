use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::core::Core;
use super::operation::repeat;
use super::waiting::{recheck_after, sleep_until, subscribe};
use crate::base::clock::Moment;
use crate::base::lease::Terms;
use crate::base::owner::Owner;
use crate::engine::{
    Action, BarrierAction, BarrierSeat, Busy, Cause, InFlightRequests, Lane, Operation, Outcome, ParticipantState,
    StepError, Subscription, Target, Topic,
};
use crate::error::{Error, PartiesError};

/// How long a caller whose time is over waits for the word whether its round opened just then.
const LAST_WORD: Duration = Duration::from_millis(250);

/// One party of a barrier. A task on the keeper's executor attends for it, so that a caller whom nobody polls stays alive for
/// the others; dropping the party lets it leave.
#[derive(Debug)]
pub(crate) struct Participant {
    core: Arc<Core>,
    target: Arc<Target>,
    told: watch::Receiver<Told>,
    orders: watch::Sender<Order>,
    started: Moment,
}

/// What a party's caller is told.
#[derive(Clone, Debug)]
enum Told {
    Nothing,
    Waiting,
    /// All have come, this party last: its action is awaited.
    Acting(BarrierSeat),
    Over(Result<BarrierSeat, Error>),
    /// It left, and broke the round by that.
    Left,
}

/// What a party's caller wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Stay,
    Open,
    Leave,
}

/// How a party goes on.
pub(crate) enum BarrierEvent {
    /// It came last, and is to act.
    Acting(BarrierSeat),
    Over(BarrierSeat),
}

impl Participant {
    /// Arrives, in the background. `patient` is one that puts up with a server out of reach for as long as its caller waits.
    pub(crate) fn arrive(
        core: &Arc<Core>,
        target: &Arc<Target>,
        parties: u32,
        lease: Terms,
        acts: bool,
        patient: bool,
    ) -> Self {
        let (tell, told) = watch::channel(Told::Nothing);
        let (orders, ordered) = watch::channel(Order::Stay);
        let attendance = Attendance {
            core: Arc::clone(core),
            target: Arc::clone(target),
            mark: core.owners.next(),
            requests: Arc::new(InFlightRequests::new()),
            parties,
            lease,
            acts,
            patient,
            tell,
            ordered,
            subscription: None,
        };
        let meeting = core.barrier_waits.begin();
        core.executor.spawn(async move {
            attendance.run().await;
            drop(meeting);
        });
        Self {
            core: Arc::clone(core),
            target: Arc::clone(target),
            told,
            orders,
            started: core.clock_now(),
        }
    }

    /// Waits until the party is to act or its round has ended, for no longer than `limit`, which begins with its arrival; none at
    /// all is that for the answer to its arrival.
    pub(crate) async fn turn(&mut self, limit: Option<Duration>) -> Result<BarrierEvent, Error> {
        let mut told = self.told.clone();
        let core = Arc::clone(&self.core);
        if limit == Some(Duration::ZERO) {
            let over = self.started.plus(core.settings.response_limit);
            tokio::select! {
                _ = told.wait_for(|told| !matches!(told, Told::Nothing)) => {}
                () = sleep_until(&core, over) => {}
            }
        }
        let over = limit.map_or(Moment::FAR, |limit| self.started.plus(limit));
        let word = tokio::select! {
            biased;
            word = told.wait_for(|told| matches!(told, Told::Acting(_) | Told::Over(_))) => word.ok().map(|word| word.clone()),
            () = sleep_until(&core, over) => None,
        };
        match word {
            Some(Told::Acting(place)) => Ok(BarrierEvent::Acting(place)),
            Some(Told::Over(end)) => end.map(BarrierEvent::Over),
            _ => self.last_word().await.map(BarrierEvent::Over),
        }
    }

    /// The time is over: leaves, and hears how the round ended if that can be known at once.
    async fn last_word(&self) -> Result<BarrierSeat, Error> {
        self.order(Order::Leave);
        let mut told = self.told.clone();
        let patience = self.core.clock_now().plus(LAST_WORD);
        tokio::select! {
            word = told.wait_for(|told| matches!(told, Told::Left | Told::Over(_))) => match word.as_deref() {
                Ok(Told::Over(end)) => end.clone(),
                _ => Err(Error::TimedOut {
                    name: self.target.name.to_string(),
                    waited: self.core.clock_now().since(self.started),
                }),
            },
            () = sleep_until(&self.core, patience) => {
                let waited = self.core.clock_now().since(self.started);
                let silent = StepError::possible(Cause::NoReply("answer", waited));
                Err(silent.into_error("waiting", &self.target))
            }
        }
    }

    /// Ends when the round ends, with what became of it.
    pub(crate) async fn end(&mut self) -> Result<BarrierSeat, Error> {
        let word = self.told.wait_for(|told| matches!(told, Told::Over(_))).await;
        match word.as_deref() {
            Ok(Told::Over(end)) => end.clone(),
            _ => Err(Error::Closed),
        }
    }

    /// The party's action is done.
    pub(crate) fn open(&self) {
        self.order(Order::Open);
    }

    fn order(&self, order: Order) {
        self.orders.send_replace(order);
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.order(Order::Leave);
    }
}

/// What attends for one party.
struct Attendance {
    core: Arc<Core>,
    target: Arc<Target>,
    mark: Owner,
    requests: Arc<InFlightRequests>,
    parties: u32,
    lease: Terms,
    acts: bool,
    patient: bool,
    tell: watch::Sender<Told>,
    ordered: watch::Receiver<Order>,
    subscription: Option<Subscription>,
}

impl Attendance {
    async fn run(mut self) {
        let core = Arc::clone(&self.core);
        let mut orders = self.ordered.clone();
        // In this order: whoever goes away is no party of a round that fills up just now.
        let end = tokio::select! {
            biased;
            _ = orders.wait_for(|order| *order == Order::Leave) => None,
            () = core.closes() => Some(Err(Error::Closed)),
            end = self.stay() => Some(end),
        };
        self.subscription = None;
        // Whoever knows how its round ended, or that there is none, has nothing to leave; other errors say nothing of it.
        let is_over = matches!(
            &end,
            Some(Ok(_) | Err(Error::BarrierBroken { .. } | Error::Parties(_) | Error::WrongKind { .. }))
        );
        if let Some(end) = end {
            self.tell.send_replace(Told::Over(end));
        }
        if !is_over {
            self.leave().await;
        }
    }

    /// Ends with the round.
    async fn stay(&mut self) -> Result<BarrierSeat, Error> {
        let core = Arc::clone(&self.core);
        let lease = self.lease.milliseconds;
        let mut action = BarrierAction::Arrive {
            parties: self.parties.into(),
            lease,
            acts: self.acts,
        };
        loop {
            let seen = self.subscription.as_ref().map(|one| one.channel().count());
            let asked = core.clock_now();
            let patience = asked.plus(core.settings.unreachable_after);
            let operation = self.operation(action);
            let standing = match repeat(&core, Lane::Background, &operation, patience).await {
                Ok(answer) => answer.reply.standing(),
                Err(error) if error.is_transient() && self.patient => continue,
                Err(error) => return Err(error.into_error("waiting", &self.target)),
            };
            if !matches!(standing, ParticipantState::Full { .. }) {
                action = BarrierAction::Attend { lease };
            }
            let mut pause = self.lease.renewal_period();
            match standing {
                ParticipantState::Opened(place) => return Ok(place),
                ParticipantState::Broken | ParticipantState::Left => return Err(self.broken()),
                ParticipantState::OtherParties(stored) => {
                    return Err(Error::Parties(PartiesError::Differ {
                        wanted: self.parties,
                        stored: u32::try_from(stored).unwrap_or(u32::MAX),
                    }));
                }
                ParticipantState::Waiting { time_left, .. } | ParticipantState::Full { time_left } => {
                    self.say(Told::Waiting);
                    let live = self.subscription.as_ref().is_some_and(|one| one.channel().is_live());
                    pause = pause.min(recheck_after(
                        &core.settings,
                        self.target.spec,
                        Busy::until(time_left),
                        live,
                    ));
                }
                ParticipantState::Acting(place) => {
                    self.say(Told::Acting(place));
                    if *self.ordered.borrow() == Order::Open {
                        action = BarrierAction::Open;
                        continue;
                    }
                }
            }
            self.pause(seen, asked.plus(pause)).await;
            if matches!(standing, ParticipantState::Acting(_)) && *self.ordered.borrow() == Order::Open {
                action = BarrierAction::Open;
            }
        }
    }

    /// Waits until it is worth looking again: a message, an order, the end of somebody's lease, or the renewal of the own. The
    /// first time that is as soon as the subscription is confirmed. That no order can come any more is none.
    async fn pause(&mut self, seen: Option<u64>, end: Moment) {
        let core = Arc::clone(&self.core);
        let mut ordered = self.ordered.clone();
        let order = ordered.wait_for(|order| *order == Order::Open);
        match (&self.subscription, seen) {
            (Some(subscription), Some(seen)) => tokio::select! {
                () = subscription.channel().changed(seen) => {}
                Ok(_) = order => {}
                () = sleep_until(&core, end) => {}
            },
            _ => {
                let interrupted = async {
                    tokio::select! {
                        Ok(_) = order => {}
                        () = sleep_until(&core, end) => {}
                    }
                };
                self.subscription = Some(subscribe(&core, &self.target, &Topic::CHANGE, interrupted).await);
            }
        }
    }

    /// Goes away for good, and says how the round ended if it did. The first answer is final: an arrival that comes later finds
    /// that it is over.
    async fn leave(&self) {
        let core = &self.core;
        let pending = core.pending.begin();
        let over = core
            .clock_now()
            .plus(core.settings.response_limit)
            .plus(Duration::from_millis(self.lease.milliseconds));
        let leaving = Operation {
            requests: Arc::new(InFlightRequests::new()),
            ..self.operation(BarrierAction::Leave)
        };
        match repeat(core, Lane::Background, &leaving, over)
            .await
            .map(|answer| answer.reply)
        {
            Ok(Outcome::ParticipantState(ParticipantState::Opened(place))) => self.say(Told::Over(Ok(place))),
            // It may be this party's own doing, by a request that was not answered.
            Ok(Outcome::ParticipantState(ParticipantState::Broken)) if !leaving.requests.is_open() => {
                self.say(Told::Over(Err(self.broken())));
            }
            Ok(_) => self.say(Told::Left),
            Err(error) if !error.is_transient() => {
                tracing::warn!(name = %self.target.name, ?error, "the server refuses to let a party leave; its lease will end");
            }
            // Its lease has ended meanwhile.
            Err(_) => {}
        }
        drop(pending);
    }

    /// Tells the caller, unless it was told the end already.
    fn say(&self, word: Told) {
        self.tell.send_if_modified(|told| {
            let is_over = matches!(told, Told::Over(_));
            if !is_over {
                *told = word;
            }
            !is_over
        });
    }

    fn broken(&self) -> Error {
        Error::BarrierBroken {
            name: self.target.name.to_string(),
        }
    }

    fn operation(&self, action: BarrierAction) -> Operation {
        Operation {
            target: Arc::clone(&self.target),
            action: Action::Barrier(action),
            mark: self.mark.clone(),
            requests: Arc::clone(&self.requests),
        }
    }
}
