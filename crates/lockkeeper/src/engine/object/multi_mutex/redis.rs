//! All names are in one script; a cluster sends one for each slot.

use redis::{Cmd, ToRedisArgs};

use super::MultiMutexSteps;
use crate::engine::object::calls::{Call, Calls, RENEW, Window, record_life};
use crate::engine::object::mutex::OUTSIDE;
use crate::engine::script::{DATA, OPENING, SIGNAL, Script, scripts};
use crate::engine::{Acquire, Release, StepError, Target};

scripts! { "multi_mutex":
    ACQUIRE = "acquire" after (OPENING DATA SIGNAL OUTSIDE);
    RELEASE = "release" after (OPENING SIGNAL);
}

impl Calls for MultiMutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        let members = &step.target.members;
        let mut command = ACQUIRE.call(6 * members.len(), 5, 2 * size(members) + 128);
        add_each(&mut command, members, |member| member.name.as_str());
        add_each(&mut command, members, |member| &member.token_key);
        add_each(&mut command, members, |member| &member.peer_token_key);
        add_each(&mut command, members, |member| &*member.channel);
        add_each(&mut command, members, Target::fair_queue_key);
        add_each(&mut command, members, |member| &*member.yield_key);
        command
            .arg(step.owner.as_str())
            .arg(step.lease)
            .arg(record_life(step.lease))
            .arg(window.use_by)
            .arg(window.limit);
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        let members = &step.target.members;
        let mut command = RELEASE.call(3 * members.len(), 1, size(members));
        add_each(&mut command, members, |member| member.name.as_str());
        add_each(&mut command, members, |member| &*member.channel);
        add_each(&mut command, members, Target::fair_queue_key);
        command.arg(step.owner.as_str());
        Ok((&RELEASE, command))
    }
}

fn add_each<'a, T: ToRedisArgs>(command: &mut Cmd, members: &'a [Target], part: impl Fn(&'a Target) -> T) {
    for member in members {
        command.arg(part(member));
    }
}

/// About how many bytes the keys have.
fn size(members: &[Target]) -> usize {
    members.iter().map(|member| 4 * member.name.as_str().len() + 96).sum()
}
