//! The embedded steps of a mutex, in both layouts.

use super::key::{HeldBy, busy, end_hold, held_by, release_without_handoff, signal, start_cooldown, write_hold};
use super::{MutexSteps, hand_off, yielding};
use crate::backend::recipes::message::Message;
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, signed, token};
use crate::engine::{
    Acquire, Acquired, Action, Busy, Layout, Operation, Outcome, Release, Released, Renew, Renewed, StepError, Target,
};

impl Steps for MutexSteps {
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        acquire(store, step, token::grant)
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        renew(store, &step.target, step)
    }

    /// Ends this owner's hold and removes its queue entry. The mutex is handed off to the queue, or becomes free.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        if let Some(cooldown) = step.cooldown {
            return start_cooldown(store, step, cooldown);
        }
        if target.spec.layout == Layout::Plain {
            let released = release_without_handoff(store, target, owner)?;
            if released != Released::NotThere {
                yielding::start(store, target, None);
            }
            return Ok(released);
        }
        if let Some(entry) = step.queue_entry {
            store.remove_score(target.queue_key(), &entry.entry(owner));
        }
        if !end_hold(store, target, owner)? {
            if step.queue_entry.is_some() {
                hand_off::advance(store, target);
            }
            return Ok(Released::NotThere);
        }
        let receivers = hand_off::hand_off(store, target).map_or(0, |message| signal(store, target, message));
        Ok(Released::Freed { receivers })
    }

    /// The token record stays, so tokens keep rising.
    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let is_held = held_by(store, target, "")? != HeldBy::Nobody;
        if is_held {
            busy(store, target)?;
            store.remove(target.key());
            signal(store, target, Message::Number(0));
        }
        Ok(is_held)
    }

    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let Action::RaiseToken { floor, lease } = step.action else {
            return Err(StepError::not_offered(&step.target));
        };
        Ok(Outcome::Number(signed(token::raise(
            store,
            &step.target,
            floor,
            lease,
        )?)))
    }
}

/// Acquires the mutex with tokens from `grant`, or returns the time left of the current hold.
///
/// A retry by the holder gets the same reply and never shortens the lease, so a lost reply is harmless.
pub(crate) fn acquire(
    store: &mut Store<'_>,
    step: &Acquire,
    grant: fn(&mut Store<'_>, &Acquire, bool) -> Result<Acquired, StepError>,
) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let entry = step.queue_entry().map(|entry| entry.entry(&step.owner));
    let holder = held_by(store, target, step.owner.as_str())?;
    let refusal = match holder {
        HeldBy::Other => Some(busy(store, target)?),
        HeldBy::Nobody => yielding::refusal(store, step).map(|left| Busy::until(Some(left))),
        HeldBy::Caller => None,
    };
    if let Some(refusal) = refusal {
        if let Some(entry) = entry {
            hand_off::enqueue(store, target, entry);
        }
        // Otherwise a lone process would keep yielding to itself.
        if holder == HeldBy::Other {
            yielding::record_poll(store, step);
        }
        return Ok(Acquired::Busy(refusal));
    }
    let granted = grant(store, step, holder == HeldBy::Caller)?;
    write_hold(store, target, &step.owner, step.ttl());
    if let Some(entry) = entry.filter(|_| holder == HeldBy::Nobody) {
        store.remove_score(target.queue_key(), &entry);
    }
    Ok(granted)
}

/// Renews a lock that expires with its key: a mutex, a write hold or a leadership. It never acquires a lost one again.
pub(crate) fn renew(store: &mut Store<'_>, target: &Target, entry: &Renew) -> Renewed {
    if held_by(store, target, entry.owner.as_str()) != Ok(HeldBy::Caller) {
        return Renewed::Gone;
    }
    store.clamp_ttl(target.key(), entry.lease, entry.longest);
    if entry.refresh_token {
        token::refresh(store, target, entry.lease);
    }
    Renewed::Held
}
