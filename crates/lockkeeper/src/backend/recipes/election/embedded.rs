//! The embedded steps of the election. They do on the in-memory store what its Lua scripts do on Redis.
//!
//! A message is published when a term starts, and when a release ends it. A term that expires ends without a message.

use super::{ElectionSteps, TERM_ENDED, TERM_STARTED};
use crate::backend::recipes::steps::{HeldBy, Steps, held_by, is_held};
use crate::backend::recipes::store::{Store, Value, token};
use crate::backend::recipes::stored::{ELECTION_MODE, grant_field};
use crate::backend::recipes::turns::tickets::take_turn_at_lock;
use crate::engine::{Acquire, Acquired, Busy, Release, Released, StepError, Target};

impl Steps for ElectionSteps {
    /// Starts a term, or returns the time left of the current one. A retry by the leader gets the same reply.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let owner = step.owner.as_str();
        let leader = held_by(store, target, owner)?;
        let busy_reply = (leader == HeldBy::Other).then(|| Busy::until(store.ttl(target.key())));

        // Even without a leader, the reply is busy during the turn of another process.
        if leader != HeldBy::Caller
            && let Some(busy) = take_turn_at_lock(store, step, busy_reply)
        {
            return Ok(Acquired::Busy(busy));
        }

        // The fencing token is the number of the term.
        let grant_record = if leader == HeldBy::Caller {
            token::grant_again(store, step)?
        } else {
            token::grant(store, step)?
        };

        if leader == HeldBy::Nobody {
            let candidate = step.candidate.as_deref().unwrap_or_default();
            let fields = [
                ("mode", ELECTION_MODE),
                (&grant_field(owner), &grant_record.to_string()),
                (owner, candidate),
            ];
            store.update(target.key(), Value::hash(&fields));
            store.publish(target.channel(), TERM_STARTED);
        }
        store.extend(target.key(), step.lease_ms);
        Ok(grant_record.into())
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        if held_by(store, &step.target, step.owner.as_str())? != HeldBy::Caller {
            return Ok(Released::NotThere);
        }

        let receivers = end_term(store, &step.target);
        Ok(Released::Freed { receivers })
    }

    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let has_leader = is_held(store, target)?;
        if has_leader {
            end_term(store, target);
        }
        Ok(has_leader)
    }
}

/// Ends the term, and returns the number of subscribers that were notified.
fn end_term(store: &mut Store<'_>, target: &Target) -> u64 {
    store.remove(target.key());
    store.publish(target.channel(), TERM_ENDED)
}
