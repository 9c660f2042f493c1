//! Builds the script calls of the read-write lock.

use super::{RWLOCK_LUA, RwLockSteps, RwSide, WAKE_ALL, WAKE_ONE};
use crate::backend::recipes::calls::{
    Calls, RENEW, RETURN_TICKET, Window, grant_call, number_argument, queue_arguments, renew_locks_call, renewal_call,
    ticket_argument,
};
use crate::backend::recipes::library::library;
use crate::backend::recipes::script::{NO_ARGUMENTS, Script, ScriptCall, scripts};
use crate::engine::ticket_timing::READERS_TTL_MS;
use crate::engine::{Acquire, ObjectSpec, READER, Release, Renew, StepError, Target};

scripts! { "rwlock" with [RWLOCK_LUA, library!("order.lua", READERS_TTL_MS)];
    ACQUIRE_READ = "acquire_read";
    ACQUIRE_WRITE = "acquire_write";
    UPGRADE = "upgrade";
    DOWNGRADE = "downgrade";
    RENEW_READ = "renew_read";
    RELEASE_READ = "release_read";
    RELEASE_WRITE = "release_write";
    FORCE_RELEASE = "force_release";
}

impl Calls for RwLockSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [SCRIPTS, &[&RENEW, &RETURN_TICKET]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let owner = &step.owner;
        let grant_record = step.target.grant_key();

        Ok(match (RwSide::of(&step.target), &step.from) {
            (RwSide::Reader, None) => {
                let keys = [
                    target.key(),
                    &target.hold_key(owner),
                    target.tickets_key(),
                    &target.readers_key(),
                ];
                let ticket = step.ticket_role.ticket();
                ACQUIRE_READ.call(
                    &keys,
                    &[
                        owner,
                        &step.lease_ms,
                        &window,
                        &ticket_argument(ticket),
                        &number_argument(ticket),
                        &u64::from(ticket.is_some_and(|ticket| ticket.is_shared)),
                    ],
                )
            }
            (RwSide::Reader, Some(from)) => {
                let keys = [target.key(), &target.hold_key(owner), target.channel(), grant_record];
                DOWNGRADE.call(&keys, &[owner, &step.lease_ms, from, &window])
            }
            (RwSide::Writer, None) => {
                let keys = [
                    &*target.hold_key_prefix(),
                    grant_record,
                    target.tickets_key(),
                    &target.readers_key(),
                ];
                grant_call(&ACQUIRE_WRITE, step, window, &keys, &queue_arguments(step))
            }
            (RwSide::Writer, Some(from)) => {
                let keys = [&*target.hold_key_prefix(), &target.hold_key(from), grant_record];
                grant_call(&UPGRADE, step, window, &keys, from)
            }
        })
    }

    fn renewal(&self, spec: &ObjectSpec) -> &'static Script {
        if spec == &READER { &RENEW_READ } else { &RENEW }
    }

    fn renew(&self, batch: &[&Renew], window: Window) -> ScriptCall {
        // A batch has only readers or only writers. A write hold is renewed like a mutex.
        if batch[0].target.spec != &READER {
            return renew_locks_call(&RENEW, batch, window);
        }

        let holds: Vec<_> = batch.iter().map(|entry| entry.target.hold_key(&entry.owner)).collect();
        let mut keys: Vec<_> = batch.iter().map(|entry| entry.target.key()).collect();
        keys.extend(holds.iter().map(String::as_str));
        renewal_call(&RENEW_READ, batch, window, &keys, NO_ARGUMENTS)
    }

    fn release(&self, step: &Release) -> Result<ScriptCall, StepError> {
        let target = &*step.target;
        let owner = &step.owner;
        let key = target.key();
        let prefix = target.hold_key_prefix();
        let channel = target.channel();

        Ok(if target.spec == &READER {
            RELEASE_READ.call(&[key, &target.hold_key(owner), &prefix, channel], &[owner])
        } else {
            RELEASE_WRITE.call(&[key, &prefix, channel, target.grant_key()], &[owner])
        })
    }

    fn force_release(&self, target: &Target) -> Result<ScriptCall, StepError> {
        // After readers, a writer is next, and only one can enter. So the message wakes one waiter in each process.
        // After a writer, many readers can enter together, so the message wakes all waiters.
        let message = if target.spec == &READER { WAKE_ONE } else { WAKE_ALL };
        Ok(FORCE_RELEASE.call(
            &[target.key(), target.channel(), target.grant_key()],
            &[&target.spec.mode(), &message],
        ))
    }
}
