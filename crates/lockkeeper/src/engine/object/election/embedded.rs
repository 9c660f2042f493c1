//! The election: a hash of a mode, the term, and the leader with its candidate's text. Every beginning and every end of a term
//! that is not an expiry is told on the channel.

use std::collections::BTreeMap;

use super::{ELECTION, ElectionSteps, TERM};
use crate::base::owner::Owner;
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Entry, Value};
use crate::engine::store::token;
use crate::engine::{Acquire, Acquired, Busy, Cause, Release, Released, Renew, Renewed, StepError, Target};

const ENDED: i64 = 0;
const BEGUN: i64 = 1;

/// The present term; anything but an election is an error.
fn term<'a>(store: &'a mut Store<'_>, target: &Target) -> Result<Option<&'a mut Entry>, StepError> {
    let Some(entry) = store.get(target.name.as_str()) else {
        return Ok(None);
    };
    match &entry.value {
        Value::Hash(fields) if fields.get("mode").is_some_and(|mode| mode == ELECTION.mode) => Ok(Some(entry)),
        other => Err(StepError::none(Cause::WrongKind(other.kind()))),
    }
}

fn is_led_by(entry: &Entry, owner: &Owner) -> bool {
    matches!(&entry.value, Value::Hash(fields) if fields.contains_key(owner.as_str()))
}

impl Steps for ElectionSteps {
    /// Begins a term, or tells how long the present one has left. The leader asking again gets the same answer.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let now = store.now;
        let (target, owner) = (&*step.target, &step.owner);
        let ours = match term(store, target)? {
            Some(entry) if !is_led_by(entry, owner) => return Ok(Acquired::Busy(Busy::until(entry.time_left(now)))),
            present => present.is_some(),
        };
        let block = if ours {
            let block = token::same_block(store, target, owner, step.lease, step.block)?;
            if let Some(entry) = term(store, target)? {
                entry.live_for(now, step.lease);
            }
            block
        } else {
            let block = token::new_block(store, target, owner, step.lease, step.block)?;
            let candidate = step.candidate.as_deref().unwrap_or_default();
            let fields = [
                ("mode", ELECTION.mode),
                (TERM, &block.first.to_string()),
                (owner.as_str(), candidate),
            ];
            let fields = fields.map(|(field, value)| (field.to_owned(), value.to_owned()));
            let value = Value::Hash(BTreeMap::from(fields));
            store.put_for(target.name.as_str(), value, step.lease);
            store.publish(&target.channel, BEGUN);
            block
        };
        Ok(Acquired::Granted {
            first_token: block.first,
            block: block.size,
        })
    }

    /// Lengthens the term of its leader, as the mutex's renewal does.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now;
        match term(store, &step.target) {
            Ok(Some(present)) if is_led_by(present, &step.owner) => {
                present.live_for(now, step.lease);
                present.live_no_longer_than(now, step.longest);
            }
            _ => return Renewed::Gone,
        }
        if step.refresh_token {
            token::refresh(store, &step.target, step.lease);
        }
        Renewed::Held
    }

    /// Ends the term if this owner leads.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        match term(store, target)? {
            Some(entry) if is_led_by(entry, owner) => {}
            _ => return Ok(Released::NotThere),
        }
        store.remove(target.name.as_str());
        Ok(Released::Freed {
            receivers: store.publish(&target.channel, ENDED),
        })
    }

    /// Ends the term whoever leads; tells whether there was one.
    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let led = term(store, target)?.is_some();
        if led {
            store.remove(target.name.as_str());
            store.publish(&target.channel, ENDED);
        }
        Ok(led)
    }
}
