//! The embedded steps of the latch.

use super::{CLOSED_MESSAGE, LATCH_END_TTL, LatchSteps, OPEN_MESSAGE};
use crate::backend::recipes::number::{read_counter, record_kind, refresh_kind};
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, Value, signed, wrong_kind};
use crate::engine::{Action, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED, Operation, Outcome, StepError, Target};

impl Steps for LatchSteps {
    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let (target, key) = (&*step.target, step.target.key());
        let count = match read_counter(store, target)? {
            Some(..=0) => return Err(wrong_kind("string")),
            count => count.unwrap_or(0),
        };
        Ok(Outcome::Number(match step.action {
            Action::SetCount(wanted) if count == 0 && wanted > 0 => {
                store.put(key, Value::Text(signed(wanted).to_string()), None);
                record_kind(store, target);
                store.publish(target.channel(), CLOSED_MESSAGE);
                1
            }
            Action::CountDown if count > 1 => {
                store.update(key, Value::Text((count - 1).to_string()));
                refresh_kind(store, target);
                count - 1
            }
            Action::CountDown if count == 1 => {
                end_latch(store, target, "open", OPEN_MESSAGE);
                0
            }
            Action::RemoveLatch if count > 0 => {
                end_latch(store, target, "removed", CLOSED_MESSAGE);
                1
            }
            Action::Count => count,
            Action::AwaitLatch { since } => {
                let count = match end_since(store, target, since) {
                    Some(end) => end,
                    None if count > 0 || since == 0 => count,
                    None => LATCH_GONE,
                };
                let time_left = store.ttl(key).filter(|_| count > 0);
                return Ok(Outcome::Latch {
                    count,
                    time_left,
                    version: None,
                });
            }
            _ => 0,
        }))
    }
}

/// How one of our steps ended the latch after the server time `since`. It may have been set again meanwhile.
fn end_since(store: &mut Store<'_>, target: &Target, since: u64) -> Option<i64> {
    let record = store.text(&target.latch_record_key()).filter(|_| since > 0)?;
    let (end, at) = record.split_once(' ')?;
    let at: u64 = at.parse().ok()?;
    match end {
        "open" if at > since => Some(LATCH_OPENED),
        "removed" if at > since => Some(LATCH_REMOVED),
        _ => None,
    }
}

/// Deletes the latch, records how it ended, and publishes a message.
fn end_latch(store: &mut Store<'_>, target: &Target, how: &str, message: i64) {
    store.remove(target.key());
    store.remove(&target.kind_record_key());
    let record = format!("{how} {}", store.now.server_time);
    store.put_text(&target.latch_record_key(), &record, LATCH_END_TTL);
    store.publish(target.channel(), message);
}
