use redis::Cmd;

use super::{READER, RwLockSteps, WRITER};
use crate::base::owner::Owner;
use crate::engine::object::calls::{
    Call, Calls, Part, RENEW, Window, add_grant, add_leases, add_owners, renew_command,
};
use crate::engine::script::{GRANT, OPENING, Script, scripts};
use crate::engine::{Acquire, ObjectSpec, Release, StepError, Target};

/// The state of the lock, and the turns that readers and writers take.
pub(crate) const READ_HOLDS: &str = include_str!("shared.lua");

scripts! { "rwlock":
    ACQUIRE_READ = "acquire_read" after (OPENING READ_HOLDS);
    ACQUIRE_WRITE = "acquire_write" after (READ_HOLDS) then GRANT;
    UPGRADE = "upgrade" after (READ_HOLDS) then GRANT;
    DOWNGRADE = "downgrade" after (OPENING READ_HOLDS);
    RENEW_READ = "renew_read" after (OPENING);
    RELEASE_READ = "release_read" after (OPENING READ_HOLDS);
    RELEASE_WRITE = "release_write" after (OPENING READ_HOLDS);
    FORCE_RELEASE = "force_release" after (OPENING READ_HOLDS);
}

impl Calls for RwLockSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let target = &*step.target;
        if let Some(from) = &step.from {
            return Ok(convert_call(step, from, window));
        }
        if target.spec == &READER {
            let mut command = ACQUIRE_READ.call(4, 5, size(target));
            command
                .arg(target.name.as_str())
                .arg(target.hold_key(&step.owner))
                .arg(target.writers_key())
                .arg(target.readers_key())
                .arg(step.owner.as_str())
                .arg(step.lease);
            match step.waiting {
                Some(waiting) => command.arg(waiting.waited),
                None => command.arg(-1),
            };
            command.arg(window.use_by).arg(window.limit);
            return Ok((&ACQUIRE_READ, command));
        }
        let mut command = ACQUIRE_WRITE.call(6, 7, size(target));
        command
            .arg(target.name.as_str())
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(target.hold_key_base())
            .arg(target.writers_key())
            .arg(target.readers_key());
        add_grant(&mut command, step, window);
        command.arg(u8::from(step.waiting.is_some()));
        Ok((&ACQUIRE_WRITE, command))
    }

    fn renewal(&self, spec: &ObjectSpec) -> &'static Script {
        if spec == &READER { &RENEW_READ } else { &RENEW }
    }

    fn renew(&self, batch: &[Part<'_>], window: Window) -> Cmd {
        if batch[0].target.spec != &READER {
            return renew_command(&RENEW, Some(WRITER.mode), batch, window);
        }
        let mut command = RENEW_READ.call(2 * batch.len(), 4 + batch.len(), batch.len() * 192);
        for part in batch {
            command.arg(part.target.name.as_str());
        }
        for part in batch {
            command.arg(part.target.hold_key(&part.entry.owner));
        }
        add_leases(&mut command, batch, window);
        add_owners(&mut command, batch);
        command
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        let (script, mut command) = if target.spec == &READER {
            let mut command = RELEASE_READ.call(4, 1, size(target));
            command
                .arg(target.name.as_str())
                .arg(target.hold_key(owner))
                .arg(target.hold_key_base())
                .arg(&*target.channel);
            (&*RELEASE_READ, command)
        } else {
            let mut command = RELEASE_WRITE.call(4, 1, size(target));
            command
                .arg(target.name.as_str())
                .arg(target.hold_key_base())
                .arg(&*target.channel)
                .arg(target.writers_key());
            (&*RELEASE_WRITE, command)
        };
        command.arg(owner.as_str());
        Ok((script, command))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        let (side, message) = if target.spec == &READER {
            ("read", "0")
        } else {
            ("write", "1")
        };
        let mut command = FORCE_RELEASE.call(2, 2, size(target));
        command
            .arg(target.name.as_str())
            .arg(&*target.channel)
            .arg(side)
            .arg(message);
        Ok((&FORCE_RELEASE, command))
    }
}

fn convert_call(step: &Acquire, from: &Owner, window: Window) -> Call {
    let target = &*step.target;
    if target.spec == &READER {
        let mut command = DOWNGRADE.call(4, 5, size(target));
        command
            .arg(target.name.as_str())
            .arg(target.hold_key(&step.owner))
            .arg(&*target.channel)
            .arg(target.readers_key())
            .arg(step.owner.as_str())
            .arg(step.lease)
            .arg(from.as_str())
            .arg(window.use_by)
            .arg(window.limit);
        return (&DOWNGRADE, command);
    }
    let mut command = UPGRADE.call(5, 7, size(target));
    command
        .arg(target.name.as_str())
        .arg(&target.token_key)
        .arg(&target.peer_token_key)
        .arg(target.hold_key_base())
        .arg(target.hold_key(from));
    add_grant(&mut command, step, window);
    command.arg(from.as_str());
    (&UPGRADE, command)
}

fn size(target: &Target) -> usize {
    target.name.as_str().len() * 6 + 320
}
