//! The count-down latch: a number that is there only while it is above zero. Message 0 opens the gates of Java's waiters, so
//! it is sent only by the step that reaches zero; 1 closes them.
//!
//! Beside it our own record keeps how the latch last ended and when, so that a waiter whose message was lost still learns of it.

use super::LATCH_END_TTL;
use super::LatchSteps;
use crate::engine::object::number;
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::keyspace::Value;
use crate::engine::{Action, Cause, LATCH_GONE, LATCH_OPENED, LATCH_REMOVED, Operation, Outcome, StepError, Target};

const OPEN: i64 = 0;
const CLOSED: i64 = 1;

impl Steps for LatchSteps {
    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let (target, action) = (&*step.target, step.action);
        let now = store.now;
        let key = target.name.as_str();
        let count = count(store, target)?;
        let answer = match action {
            Action::SetCount(wanted) if count == 0 && wanted > 0 => {
                let wanted = i64::try_from(wanted).unwrap_or(i64::MAX);
                store.put(key, Value::Text(wanted.to_string()), None);
                number::note(store, target);
                store.publish(&target.channel, CLOSED);
                1
            }
            Action::CountDown if count > 1 => {
                if let Some(entry) = store.get(key) {
                    entry.value = Value::Text((count - 1).to_string());
                }
                number::refresh(store, target);
                count - 1
            }
            Action::CountDown if count == 1 => {
                end(store, target, "open");
                store.publish(&target.channel, OPEN);
                0
            }
            Action::RemoveLatch if count > 0 => {
                end(store, target, "removed");
                store.publish(&target.channel, CLOSED);
                1
            }
            Action::Count => count,
            Action::AwaitLatch { since } => {
                let count = match end_since(store, target, since) {
                    Some(end) => end,
                    None if count > 0 || since == 0 => count,
                    None => LATCH_GONE,
                };
                let latch = store.get(key).filter(|_| count > 0);
                return Ok(Outcome::Latch {
                    count,
                    time_left: latch.and_then(|latch| latch.time_left(now)),
                });
            }
            _ => 0,
        };
        Ok(Outcome::Number(answer))
    }
}

/// How the latch ended since that moment, if a step of ours ended it. It may have been set again meanwhile.
fn end_since(store: &mut Store<'_>, target: &Target, since: u64) -> Option<i64> {
    let record = record(store, target).filter(|_| since > 0)?;
    let (end, at) = record.split_once(' ')?;
    let at: u64 = at.parse().ok()?;
    match end {
        "open" if at > since => Some(LATCH_OPENED),
        "removed" if at > since => Some(LATCH_REMOVED),
        _ => None,
    }
}

fn record(store: &mut Store<'_>, target: &Target) -> Option<String> {
    match &store.get(&target.latch_record_key())?.value {
        Value::Text(record) => Some(record.clone()),
        _ => None,
    }
}

/// The latch is no more: there is no number, and who looks later is told how it ended.
fn end(store: &mut Store<'_>, target: &Target, how: &str) {
    let now = store.now;
    store.remove(target.name.as_str());
    number::forget(store, target);
    let record = Value::Text(format!("{how} {}", now.server_time));
    store.put_for(&target.latch_record_key(), record, LATCH_END_TTL);
}

/// The count; anything but a number above zero is of another kind.
fn count(store: &mut Store<'_>, target: &Target) -> Result<i64, StepError> {
    let Some(text) = number::text(store, target)? else {
        return Ok(0);
    };
    text.parse::<i64>()
        .ok()
        .filter(|count| (1..1 << 53).contains(count) && count.to_string() == text)
        .ok_or_else(|| StepError::none(Cause::WrongKind("string".to_owned())))
}
