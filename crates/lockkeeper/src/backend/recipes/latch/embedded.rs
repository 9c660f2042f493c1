//! The embedded steps of the latch. They do on the in-memory store what its Lua scripts do on Redis.

use super::{CLOSED_MESSAGE, LATCH_END_TTL, LatchSteps, OPEN_MESSAGE};
use crate::backend::recipes::number::{read_counter, refresh_kind, write_kind_record};
use crate::backend::recipes::steps::Steps;
use crate::backend::recipes::store::{Store, Value, signed, wrong_kind};
use crate::engine::{Action, LatchState, Operation, Outcome, StepError, Target};

impl Steps for LatchSteps {
    fn operate(&self, store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
        let target = &*step.target;
        let key = step.target.key();
        let count = match read_counter(store, target)? {
            // A latch never stores zero or less, so this string is some other data under the same name.
            Some(..=0) => return Err(wrong_kind("string")),
            count => count.unwrap_or(0),
        };

        // `SetCount` and `RemoveLatch` reply 1 if they have changed the latch. `CountDown` replies the remaining count.
        Ok(Outcome::Number(match step.action {
            Action::SetCount(wanted) if count == 0 && wanted > 0 => {
                store.put(key, Value::Text(signed(wanted).to_string()), None);
                write_kind_record(store, target);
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
                let end = last_end(store, target);

                // `since` is the server time at which the waiter last saw the latch closed.
                // A later end counts even if the latch has been set again, or a slow waiter would miss the opening.
                let state = match end {
                    Some((how, at)) if since.is_some_and(|since| at > since) => how,
                    _ if count > 0 => LatchState::Closed(count),
                    _ if since.is_none() => LatchState::Opened,
                    // The latch has vanished without an end record, as when it expires or another library ends it.
                    _ => LatchState::Gone,
                };

                let time_left_ms = store.ttl(key).filter(|_| matches!(state, LatchState::Closed(_)));
                return Ok(Outcome::Latch {
                    state,
                    time_left_ms,
                    // The waiter's next `since` is `version`, or without one the server time of this reply. But
                    // `end_latch` may date an end slightly after that time. The waiter then gets that date, or its next
                    // request would take this past end for a new one.
                    version: end.map(|(_, at)| at).filter(|at| *at > store.now.server_time),
                });
            }
            // The action changes nothing, as when a missing latch is counted down or an existing one is set.
            _ => 0,
        }))
    }
}

/// Reads the end record: how and when a Lockkeeper step last ended the latch. The latch may have been set again since.
fn last_end(store: &mut Store<'_>, target: &Target) -> Option<(LatchState, u64)> {
    let (how, at) = store.text(&target.end_record_key())?.split_once(' ')?;
    let how = match how {
        "open" => LatchState::Opened,
        "removed" => LatchState::Removed,
        _ => return None,
    };
    Some((how, at.parse().ok()?))
}

/// Deletes the latch, writes the end record, and publishes a message.
///
/// A waiter recognises an end by a date that is later than its own last request. On Redis, time advances between two
/// steps. In a test with a simulated clock, both steps may run at the same time, and the waiter would miss the end. So
/// the end is dated one microsecond after the current time, or after the previous end if that is later.
fn end_latch(store: &mut Store<'_>, target: &Target, how: &str, message: i64) {
    let previous = last_end(store, target).map_or(0, |(_, at)| at);
    store.remove(target.key());
    store.remove(&target.kind_record_key());
    let end_record = format!("{how} {}", previous.max(store.now.server_time).saturating_add(1));
    store.put_text(&target.end_record_key(), &end_record, LATCH_END_TTL);
    store.publish(target.channel(), message);
}
