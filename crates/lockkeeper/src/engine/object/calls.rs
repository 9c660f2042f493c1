//! What is sent for the steps of an object: each step is one script.

use std::sync::LazyLock;

use redis::{Cmd, Value};

use crate::engine::script::{RENEWAL, Script};
use crate::engine::{Acquire, Action, ObjectSpec, Operation, Outcome, Release, Renew, StepError, Target};

pub(crate) static RENEW: LazyLock<Script> =
    LazyLock::new(|| Script::new("renew", &[], &[include_str!("renew.lua"), RENEWAL]));

/// How much longer than the lease a token record lives, in milliseconds. Longer than any clock of a server steps back.
const RECORD_OUTLIVES_LEASE: u64 = 10 * 60 * 1000;

/// The life of a token record beside a lease, in milliseconds.
pub(crate) fn record_life(lease: u64) -> u64 {
    lease.saturating_add(RECORD_OUTLIVES_LEASE)
}

/// A script, and the command that runs it.
pub(crate) type Call = (&'static Script, Cmd);

/// Until when a copy that is sent now may run, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// In server time.
    pub(crate) use_by: u64,
    /// The response limit.
    pub(crate) limit: u64,
}

/// One key to renew: that of an entry, or of one of its members.
#[derive(Clone, Copy)]
pub(crate) struct Part<'a> {
    /// The place of the entry.
    pub(crate) place: usize,
    pub(crate) entry: &'a Renew,
    pub(crate) target: &'a Target,
}

/// The scripts of one kind of object. An object has those steps that its users can ask for; the others are refused.
pub(crate) trait Calls: Sync {
    /// All scripts that the object runs.
    fn scripts(&self) -> Vec<&'static Script>;

    fn acquire(&self, step: &Acquire, _: Window) -> Result<Call, StepError> {
        Err(StepError::not_offered(&step.target))
    }

    /// The script that renews holds: by default that for hashes with a field of the owner.
    fn renewal(&self, _: &ObjectSpec) -> &'static Script {
        &RENEW
    }

    /// The command that renews holds of one mode, one lease and one longest lease.
    fn renew(&self, batch: &[Part<'_>], window: Window) -> Cmd {
        renew_command(&RENEW, Some(batch[0].target.spec.mode), batch, window)
    }

    fn release(&self, step: &Release) -> Result<Call, StepError> {
        Err(StepError::not_offered(&step.target))
    }

    fn force_release(&self, target: &Target) -> Result<Call, StepError> {
        Err(StepError::not_offered(target))
    }

    fn operate(&self, step: &Operation, _: Window) -> Result<Call, StepError> {
        Err(StepError::not_offered(&step.target))
    }

    /// One operation of each sort, in an order in which the later ones find something. Tests try them all.
    #[cfg(test)]
    fn operations(&self) -> Vec<Action> {
        Vec::new()
    }

    /// What the reply to an operation says, its status and its time aside.
    fn outcome(&self, _: Action, reply: &[Value]) -> Option<Outcome> {
        match reply {
            [Value::Int(number)] => Some(Outcome::Number(*number)),
            _ => None,
        }
    }
}

/// Adds what a script reads that may grant tokens: the first arguments of `shared/grant`.
pub(crate) fn add_grant(command: &mut Cmd, step: &Acquire, window: Window) {
    command
        .arg(step.owner.as_str())
        .arg(step.lease)
        .arg(record_life(step.lease))
        .arg(step.block.max(1))
        .arg(window.use_by)
        .arg(window.limit);
}

/// Adds what every renewal reads first: the window, the lease and the longest lease of the batch.
pub(crate) fn add_leases(command: &mut Cmd, batch: &[Part<'_>], window: Window) {
    let first = batch[0].entry;
    command
        .arg(window.use_by)
        .arg(window.limit)
        .arg(first.lease)
        .arg(first.longest.max(first.lease));
}

/// Adds the owner of each key to renew.
pub(crate) fn add_owners(command: &mut Cmd, batch: &[Part<'_>]) {
    for part in batch {
        command.arg(part.entry.owner.as_str());
    }
}

/// Renews keys that are held by an owner in each, and the token records of those that ask for it, which come first.
pub(crate) fn renew_command(script: &Script, mode: Option<&str>, batch: &[Part<'_>], window: Window) -> Cmd {
    let records = batch.iter().filter(|part| part.entry.refresh_token);
    let arguments = 5 + usize::from(mode.is_some()) + batch.len();
    let mut command = script.call(batch.len() + records.clone().count(), arguments, batch.len() * 96);
    for part in batch {
        command.arg(part.target.name.as_str());
    }
    for part in records {
        command.arg(&part.target.token_key);
    }
    add_leases(&mut command, batch, window);
    command.arg(record_life(batch[0].entry.lease));
    if let Some(mode) = mode {
        command.arg(mode);
    }
    add_owners(&mut command, batch);
    command
}
