//! The embedded operations on a semaphore's counter of available permits. The counting semaphore uses them too.
//!
//! The main key is the *counter*: the number of permits that are available. A permit that a caller has acquired is
//! *leased*. It is subtracted from the counter, and its id is in a sorted set, scored by its expiry in milliseconds.
//! The counting semaphore has only the counter.
//!
//! Redis does not return an expired permit to the counter by itself. The next step that changes the semaphore
//! *reclaims* such permits: it removes their ids and adds them to the counter.
//!
//! A step that makes permits available publishes the new count. It never publishes a number below one, because
//! Redisson's listener fails on such a message.

use std::ops::RangeInclusive;

use crate::backend::recipes::number::{read_counter, read_kind_record, refresh_kind, write_kind_record};
use crate::backend::recipes::store::{Store, Value, signed, wrong_kind};
use crate::backend::recipes::stored::{LeasedPermits, NEVER, NUMBER_LIMIT};
use crate::base::kind::ObjectKind;
use crate::engine::{Action, Holder, Operation, Outcome, StepError, Target};
use crate::error::Refusal;

/// The message of the error for a count that Lua's numbers could not represent exactly.
pub(crate) const OUT_OF_RANGE: &str = "the number of permits must stay between -2^53 and 2^53";

/// The scores of the permits that have expired.
///
/// As in the scripts, a negative score does not count as expired. Lockkeeper never writes one.
const fn expired_by(now_ms: i64) -> RangeInclusive<i64> {
    0..=now_ms
}

/// Adds `permits`, which may be negative, to the counter. The counter keeps its expiry.
///
/// If the count has risen and is positive, it is published. Returns how many subscribers have received it.
pub(crate) fn add(store: &mut Store<'_>, target: &Target, permits: i64) -> u64 {
    // Parse the counter directly, because `read_counter` fails for a count of 2^53 or more. Reclaimed permits may have
    // just raised the count that far. The step has then already written, and must not fail halfway.
    let sum = store.text(target.key()).and_then(|text| text.parse().ok()).unwrap_or(0) + permits;
    store.update(target.key(), Value::Text(sum.to_string()));
    if permits > 0 && sum > 0 {
        store.publish(target.channel(), sum)
    } else {
        0
    }
}

/// Removes the ids of expired permits, and returns their number.
pub(super) fn remove_expired(store: &mut Store<'_>, target: &Target) -> i64 {
    signed(store.remove_scores(&target.permits_key(), expired_by(store.now.milliseconds())))
}

/// Makes expired permits available again. Returns the new count, or `None` if the semaphore does not exist.
pub(super) fn reclaim(store: &mut Store<'_>, target: &Target) -> Result<Option<i64>, StepError> {
    let Some(available) = read_counter(store, target)? else {
        return Ok(None);
    };

    let expired = remove_expired(store, target);
    add(store, target, expired);
    Ok(Some(available + expired))
}

/// The number of leased permits, including the expired ones that are not yet reclaimed.
fn count_leased(store: &mut Store<'_>, target: &Target) -> i64 {
    signed(store.count_scores(&target.permits_key(), 0..=i64::MAX))
}

/// Sets the total number of permits, including the held ones, for an acquire that states this total.
///
/// Returns whether the semaphore was created or has grown. The new count is not published here, because the acquire
/// first takes its own permits, and publishes what is left.
pub(super) fn declare(store: &mut Store<'_>, target: &Target, total: u32) -> Result<bool, StepError> {
    let before = read_counter(store, target)?;
    let leased = count_leased(store, target);
    let available = i64::from(total) - leased;

    // Without leased permits or a kind record, the number may be the application's data.
    let is_semaphore = leased > 0 || read_kind_record(store, target).as_deref() == Some(target.spec.kind.name());
    if !is_semaphore && before.is_some_and(|before| before != available) {
        return Err(wrong_kind(ObjectKind::Number.name()));
    }

    store.update(target.key(), Value::Text(available.to_string()));
    write_kind_record(store, target);
    Ok(before.is_none_or(|before| available > before))
}

/// Declares a total without an acquire, and wakes the waiters if that has made permits available.
fn declare_and_publish(store: &mut Store<'_>, target: &Target, total: u32) -> Result<Outcome, StepError> {
    let has_grown = declare(store, target, total)?;
    let available = i64::from(total) - count_leased(store, target);
    if has_grown && available > 0 {
        store.publish(target.channel(), available);
    }
    Ok(Outcome::Number(1))
}

/// Performs an operation of either semaphore.
///
/// Most actions return 1 if they have taken effect, and otherwise 0. A drain returns how many permits it has removed.
pub(super) fn operate(store: &mut Store<'_>, step: &Operation) -> Result<Outcome, StepError> {
    let target = &*step.target;
    match step.action {
        Action::CountPermits => return count(store, target),
        Action::DeclarePermits(total) => return declare_and_publish(store, target, total),
        _ => {}
    }

    let available = reclaim(store, target)?;
    let more = match step.action {
        Action::TrySetPermits { permits, life_ms } if available.is_none() => {
            store.put(target.key(), Value::Text("0".to_owned()), life_ms);
            signed(permits)
        }
        Action::TrySetPermits { .. } => {
            // The semaphore exists already, so its permits stay as they are. But its kind record expires. Clients
            // typically make this call when they start, so it is a good time to renew the kind record.
            refresh_kind(store, target);
            return Ok(Outcome::Number(0));
        }
        Action::SetPermits(total) => {
            signed(total) - available.map_or(0, |available| available + count_leased(store, target))
        }
        Action::AddPermits { permits, if_there } if available.is_some() || !if_there => {
            if (available.unwrap_or(0) + permits).unsigned_abs() >= NUMBER_LIMIT {
                return Err(StepError::refused(Refusal::Other, OUT_OF_RANGE.to_owned()));
            }
            permits
        }
        Action::DrainPermits => {
            let taken = available.unwrap_or(0).max(0);
            if taken > 0 {
                add(store, target, -taken);
                refresh_kind(store, target);
            }
            return Ok(Outcome::Number(taken));
        }
        Action::RemovePermits => {
            store.remove(target.key());
            store.remove(&target.permits_key());
            store.remove(&target.kind_record_key());
            return Ok(Outcome::Number(available.is_some().into()));
        }
        // Nothing to do. That is the case for `AddPermits` with `if_there`, if the semaphore does not exist.
        _ => return Ok(Outcome::Number(0)),
    };

    add(store, target, more);
    write_kind_record(store, target);
    Ok(Outcome::Number(1))
}

/// Counts the available and the held permits. Expired permits count as available.
fn count(store: &mut Store<'_>, target: &Target) -> Result<Outcome, StepError> {
    let Some(available) = read_counter(store, target)? else {
        // Without a counter the semaphore does not exist, so any leased permits that are left over do not count.
        return Ok(Outcome::Permits {
            available: 0,
            acquired: 0,
        });
    };

    let permits = count_permits(store, target).unwrap_or_default();
    Ok(Outcome::Permits {
        available: available + permits.expired,
        acquired: permits.held,
    })
}

/// The numbers of leased permits, without their holders; `None` if there are none.
fn count_permits(store: &mut Store<'_>, target: &Target) -> Option<LeasedPermits> {
    let now = store.now.milliseconds();
    let ids = store.scores(&target.permits_key())?;
    let expired = ids.range(expired_by(now)).len();
    Some(LeasedPermits {
        held: signed(ids.len() - expired),
        expired: signed(expired),
        holders: Vec::new(),
    })
}

/// The leased permits with their holders, sorted by id; `None` if there are none.
pub(crate) fn leased_permits(store: &mut Store<'_>, target: &Target) -> Option<LeasedPermits> {
    let counts = count_permits(store, target)?;
    let now = store.now;
    let held = store
        .scores(&target.permits_key())?
        .range(now.milliseconds() + 1..=i64::MAX);
    let mut holders: Vec<_> = held
        .map(|(expiry, id)| Holder::new(id.to_owned(), (expiry < NEVER).then(|| now.until(expiry))))
        .collect();

    holders.sort_unstable_by(|one, next| one.owner.cmp(&next.owner));
    Some(LeasedPermits { holders, ..counts })
}
