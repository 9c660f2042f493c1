//! The read-write lock: Redisson's hash of a mode and its holders, and a key beside it for each read hold, whose end is that
//! hold's alone. The hash lives as long as the longest of them.

use super::hash::{
    Lock, Reading, fields_of, look, mode, put_fields, put_for, put_mode, put_writer, remove_field, set_life,
};
use super::turns::{self, LONG_WAIT, LOOK_AGAIN, MARK_BEYOND};
use super::{READER, RwLockSteps, WRITER};
use crate::base::owner::Owner;
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::token;
use crate::engine::{Acquire, Acquired, Busy, Cause, Release, Released, Renew, Renewed, StepError, Target};

/// Message 0 wakes one waiter in each of Java's processes, 1 wakes all.
const WAKE_ONE: i64 = 0;
const WAKE_ALL: i64 = 1;

impl Steps for RwLockSteps {
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        match (step.target.spec == &READER, &step.from) {
            (true, None) => read(store, step),
            (true, Some(from)) => downgrade(store, step, from),
            (false, None) => write(store, step),
            (false, Some(from)) => upgrade(store, step, from),
        }
    }

    /// Lengthens a hold of its owner. A reader's own key is lengthened, and the hash as far as that needs it; the keys of others
    /// are left alone.
    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        let now = store.now;
        let target = &*step.target;
        let reads = target.spec == &READER;
        match look(store, target) {
            Ok(Some(lock)) if lock.writes != reads && lock.holds(&step.owner) => {}
            _ => return Renewed::Gone,
        }
        let key = if reads {
            target.hold_key(&step.owner)
        } else {
            target.name.as_str().to_owned()
        };
        let Some(held) = store.get(&key) else {
            return Renewed::Gone;
        };
        held.live_for(now, step.lease);
        held.live_no_longer_than(now, step.longest);
        if reads {
            let life = held.time_left(now).unwrap_or(step.lease);
            store.live_for(target.name.as_str(), life);
        } else if step.refresh_token {
            token::refresh(store, target, step.lease);
        }
        Renewed::Held
    }

    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        let lock = look(store, target)?;
        if target.spec == &READER {
            Ok(release_read(store, target, owner, lock))
        } else {
            Ok(release_write(store, target, owner, lock))
        }
    }

    /// Frees one side whoever holds it; the other is left alone.
    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let writes = target.spec == &WRITER;
        let held = look(store, target)?.is_some_and(|lock| lock.writes == writes);
        if held {
            store.remove(target.name.as_str());
            store.publish(&target.channel, if writes { WAKE_ALL } else { WAKE_ONE });
        }
        Ok(held)
    }
}

const READING: Acquired = Acquired::Granted {
    first_token: 0,
    block: 1,
};

/// Comes in beside other readers. The owner that already reads gets the same answer again, and a life that is never shortened.
fn read(store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let lock = look(store, target)?;
    let waited = step.waiting.map(|waiting| waiting.waited);
    let is_patient = waited.is_some_and(|waited| waited > LONG_WAIT);
    if let Some(lock) = &lock
        && lock.writes
    {
        if is_patient {
            turns::leave_mark(store, target, lock.time_left.unwrap_or(0) + MARK_BEYOND);
        }
        return Ok(Acquired::Busy(Busy::until(lock.time_left)));
    }
    let is_in = lock.as_ref().is_some_and(|lock| lock.holds(&step.owner));
    if !is_in && let Some(notice) = turns::notice_left(store, target) {
        let passes = is_patient && (lock.is_none() || turns::is_marked(store, target));
        if !passes {
            let retry_after = waited.map(|waited| match &lock {
                Some(_) => notice + 1,
                None => (notice + 1).min((LONG_WAIT + 1).saturating_sub(waited)),
            });
            return Ok(Acquired::Busy(Busy {
                member: 0,
                time_left: lock.map_or(Some(notice), |lock| lock.time_left),
                retry_after,
            }));
        }
    }
    let mut fields = lock.map_or_else(|| mode("read"), |_| fields_of(store, target));
    fields.entry(step.owner.as_str().to_owned()).or_insert("1".to_owned());
    put_fields(store, target, fields, step.lease);
    let key = target.hold_key(&step.owner);
    if store.left(&key).is_none_or(|left| left < step.lease) {
        put_for(store, &key, step.lease);
    }
    turns::cut_mark(store, target);
    Ok(READING)
}

/// Comes in alone, or tells how long the present holds have left. A writer that goes on waiting leaves a notice.
fn write(store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let lock = look(store, target)?;
    if lock.as_ref().is_some_and(|lock| lock.writes && lock.holds(&step.owner)) {
        return write_again(store, step);
    }
    let is_held =
        |store: &mut Store<'_>, lock: &Lock| lock.writes || lock.read_by_others(store, target, None) != Reading::Nobody;
    let busy_for = match &lock {
        Some(lock) if is_held(store, lock) => {
            if !lock.writes {
                turns::cut_mark(store, target);
            }
            Some(lock.time_left)
        }
        // It is the turn of others.
        _ => turns::cut_mark(store, target).map(Some),
    };
    if let Some(time_left) = busy_for {
        if step.waiting.is_some() {
            turns::leave_notice(store, target, &step.owner);
        }
        return Ok(Acquired::Busy(Busy {
            member: 0,
            time_left,
            retry_after: step.waiting.map(|_| LOOK_AGAIN),
        }));
    }
    let block = token::new_block(store, target, &step.owner, step.lease, step.block)?;
    put_writer(store, target, &step.owner, step.lease);
    turns::take_notice(store, target, &step.owner);
    Ok(Acquired::Granted {
        first_token: block.first,
        block: block.size,
    })
}

/// The writer that already has it gets the same tokens again.
fn write_again(store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let block = token::same_block(store, target, &step.owner, step.lease, step.block)?;
    store.live_for(target.name.as_str(), step.lease);
    Ok(Acquired::Granted {
        first_token: block.first,
        block: block.size,
    })
}

/// Acquires the write side in place of the read hold, if nobody else reads.
fn upgrade(store: &mut Store<'_>, step: &Acquire, from: &Owner) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let Some(lock) = look(store, target)? else {
        return Err(not_held());
    };
    if lock.writes && lock.holds(&step.owner) {
        return write_again(store, step);
    }
    let key = target.hold_key(from);
    if lock.writes || !lock.holds(from) || store.left(&key).is_none() {
        return Err(not_held());
    }
    if lock.read_by_others(store, target, Some(from)) != Reading::Nobody {
        return Ok(Acquired::Busy(Busy::until(lock.time_left)));
    }
    let block = token::new_block(store, target, &step.owner, step.lease, step.block)?;
    put_writer(store, target, &step.owner, step.lease);
    store.remove(&key);
    Ok(Acquired::Granted {
        first_token: block.first,
        block: block.size,
    })
}

/// The read hold lasts as long as the write hold would have, or its own lease if that is longer. Everybody is woken: other
/// readers may come in now.
fn downgrade(store: &mut Store<'_>, step: &Acquire, from: &Owner) -> Result<Acquired, StepError> {
    let target = &*step.target;
    let key = target.hold_key(&step.owner);
    let lock = look(store, target)?;
    match lock {
        Some(lock) if lock.writes && lock.holds(from) => {
            let mut fields = fields_of(store, target);
            fields.remove(from.as_str());
            fields.extend(mode("read"));
            fields.insert(step.owner.as_str().to_owned(), "1".to_owned());
            put_fields(store, target, fields, step.lease);
            let life = lock.time_left.unwrap_or(0).max(step.lease);
            put_for(store, &key, life);
            turns::cut_mark(store, target);
            store.publish(&target.channel, WAKE_ALL);
        }
        Some(lock) if !lock.writes && lock.holds(&step.owner) && store.left(&key).is_some() => {
            for key in [target.name.as_str(), &key] {
                store.live_for(key, step.lease);
            }
        }
        _ => return Err(not_held()),
    }
    Ok(READING)
}

fn not_held() -> StepError {
    StepError::none(Cause::NotHeld)
}

/// Ends a read hold. The hash lives on for the longest one that is left, and ends if none lives, whatever dead readers left
/// in it.
fn release_read(store: &mut Store<'_>, target: &Target, owner: &Owner, lock: Option<Lock>) -> Released {
    let Some(mut lock) = lock.filter(|lock| lock.holds(owner)) else {
        return Released::NotThere;
    };
    let key = target.hold_key(owner);
    let lived = store.left(&key).is_some();
    store.remove(&key);
    lock.holders.remove(owner.as_str());
    let receivers = if lock.writes && !lock.holders.is_empty() {
        remove_field(store, target, owner);
        0
    } else {
        match lock.read_by_others(store, target, None) {
            Reading::Nobody => {
                store.remove(target.name.as_str());
                store.publish(&target.channel, WAKE_ONE)
            }
            reading => {
                remove_field(store, target, owner);
                set_life(store, target, reading);
                0
            }
        }
    };
    if lived {
        Released::Freed { receivers }
    } else {
        Released::NotThere
    }
}

/// Ends a write hold, and takes back the notice of a writer that waits no more: readers may come in then.
fn release_write(store: &mut Store<'_>, target: &Target, owner: &Owner, lock: Option<Lock>) -> Released {
    let had_notice = turns::take_notice(store, target, owner);
    let Some(held) = lock.as_ref().filter(|lock| lock.writes && lock.holds(owner)) else {
        let may_read = !lock.is_some_and(|lock| lock.writes) && turns::notice_left(store, target).is_none();
        if had_notice && may_read {
            store.publish(&target.channel, WAKE_ALL);
        }
        return Released::NotThere;
    };
    // Only a peer reads beside its own write hold.
    match held.read_by_others(store, target, Some(owner)) {
        Reading::Nobody => store.remove(target.name.as_str()),
        reading => {
            remove_field(store, target, owner);
            put_mode(store, target, "read");
            set_life(store, target, reading);
        }
    }
    Released::Freed {
        receivers: store.publish(&target.channel, WAKE_ALL),
    }
}
