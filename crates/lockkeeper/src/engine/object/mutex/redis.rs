use super::MutexSteps;
use crate::engine::object::calls::{Call, Calls, RENEW, Window, add_grant, record_life};
use crate::engine::script::{DATA, GRANT, OPENING, SIGNAL, Script, scripts};
use crate::engine::{Acquire, Action, Cooldown, Operation, QueueEntry, Release, StepError, Target, cooldown_marker};

const LOOK: &str = include_str!("shared_look.lua");
const HAND_OFF: &str = include_str!("shared_hand_off.lua");

/// The turns of those who wait outside of the queue.
pub(crate) const OUTSIDE: &str = include_str!("shared_outside.lua");

scripts! { "mutex":
    ACQUIRE = "acquire" after (DATA LOOK OUTSIDE) then GRANT;
    WAIT = "wait" after (DATA LOOK OUTSIDE) then GRANT;
    RELEASE = "release" after (SIGNAL OUTSIDE HAND_OFF);
    REST = "rest" after (OPENING SIGNAL);
    FORCE_RELEASE = "force_release" after (DATA SIGNAL);
    RAISE_TOKEN = "raise_token" after (OPENING);
}

/// The scripts that free a hash of one owner.
pub(crate) fn freeing_scripts() -> Vec<&'static Script> {
    vec![&RELEASE, &FORCE_RELEASE]
}

impl Calls for MutexSteps {
    fn scripts(&self) -> Vec<&'static Script> {
        [all(), vec![&RENEW]].concat()
    }

    fn acquire(&self, step: &Acquire, window: Window) -> Result<Call, StepError> {
        if let Some(queue_entry) = step.queue_entry() {
            return Ok(wait_call(step, queue_entry, window));
        }
        let (target, owner) = (&*step.target, step.owner.as_str());
        let mut command = ACQUIRE.call(4, 7, 4 * target.token_key.len() + owner.len() + 96);
        command
            .arg(target.name.as_str())
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(&target.yield_key);
        add_grant(&mut command, step, window);
        command.arg(u8::from(step.queues_later()));
        Ok((&ACQUIRE, command))
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        if let Some(cooldown) = step.cooldown {
            return Ok(rest_call(step, cooldown));
        }
        let (target, owner) = (&*step.target, &step.owner);
        let name = target.name.as_str();
        let mut command = RELEASE.call(7, 2, 7 * (name.len() + 24) + owner.as_str().len() + 16);
        command
            .arg(name)
            .arg(&*target.channel)
            .arg(&target.queue_key)
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(&target.yield_key)
            .arg(target.fair_queue_key())
            .arg(owner.as_str())
            .arg(
                step.queue_entry
                    .map(|queue_entry| queue_entry.entry(owner))
                    .unwrap_or_default(),
            );
        Ok((&RELEASE, command))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        let name = target.name.as_str();
        let mut command = FORCE_RELEASE.call(3, 0, 2 * name.len() + target.channel.len() + 24);
        command.arg(name).arg(&*target.channel).arg(target.fair_queue_key());
        Ok((&FORCE_RELEASE, command))
    }

    fn operate(&self, step: &Operation, _: Window) -> Result<Call, StepError> {
        let (target, owner) = (&*step.target, step.mark.as_str());
        let Action::RaiseToken { floor, lease } = step.action else {
            return Err(StepError::not_offered(target));
        };
        let mut command = RAISE_TOKEN.call(2, 3, 2 * target.peer_token_key.len() + owner.len() + 48);
        command
            .arg(&target.token_key)
            .arg(&target.peer_token_key)
            .arg(floor)
            .arg(owner)
            .arg(record_life(lease));
        Ok((&RAISE_TOKEN, command))
    }

    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        vec![Action::RaiseToken { floor: 7, lease: 5_000 }]
    }
}

/// The acquire of an owner that gets an entry in the queue if it is refused.
fn wait_call(step: &Acquire, queue_entry: QueueEntry, window: Window) -> Call {
    let (target, owner) = (&*step.target, step.owner.as_str());
    let mut command = WAIT.call(5, 7, 5 * (target.name.as_str().len() + 24) + 2 * owner.len() + 112);
    command
        .arg(target.name.as_str())
        .arg(&target.token_key)
        .arg(&target.peer_token_key)
        .arg(&target.queue_key)
        .arg(&target.yield_key);
    add_grant(&mut command, step, window);
    command.arg(queue_entry.entry(&step.owner));
    (&WAIT, command)
}

fn rest_call(step: &Release, cooldown: Cooldown) -> Call {
    let (target, owner) = (&*step.target, step.owner.as_str());
    let name = target.name.as_str();
    let mut command = REST.call(3, 4, 2 * name.len() + target.channel.len() + 2 * owner.len() + 96);
    command
        .arg(name)
        .arg(&*target.channel)
        .arg(target.fair_queue_key())
        .arg(owner)
        .arg(cooldown_marker(&step.owner))
        .arg(cooldown.until)
        .arg(cooldown.longest);
    (&REST, command)
}
