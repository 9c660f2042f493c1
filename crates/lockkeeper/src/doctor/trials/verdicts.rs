//! The findings that follow from the trials.

use super::bench::{Access, COMMAND_MISSING};
use super::objects::{MUTEX, NOT_WOKEN};
use super::services::{CLEAN_UP, HEARTBEAT, LISTING, SIGNAL};
use crate::doctor::report::Severity::{Note, Serious, Warning};
use crate::doctor::report::{Findings, Trial, Verdict};

/// Adds the findings that follow from the trials.
pub(in crate::doctor) fn judge(trials: &[Trial], access: &Access, out: &mut Findings) {
    report_missing_commands(trials, access, out);
    let listed = |verdict, applies: &dyn Fn(&str) -> bool| {
        let found = trials
            .iter()
            .filter(|trial| trial.verdict == verdict && applies(trial.what))
            .filter(|trial| verdict == Verdict::Slow || trial.detail != COMMAND_MISSING);
        let names: Vec<_> = found.map(|trial| trial.what).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let is_optional = |what: &str| [LISTING, CLEAN_UP].contains(&what);
    if let Some(names) = listed(Verdict::Fails, &|what| !is_optional(what)) {
        out.add(Serious, "cannot-lock", &format!("these trials failed: {names}"))
            .why("A service would get the same errors.")
            .remedy("See the causes above, and the other findings. On Redis, ACL LOG names a missing permission.");
    }
    if let Some(names) = listed(Verdict::Fails, &is_optional) {
        out.add(Warning, "cannot-operate", &format!("these trials failed: {names}"))
            .why("Operators need a listing to find locks. Without the clean-up, keys of the trials stay for a while.")
            .remedy("See the causes above.");
    }
    let lacks_signals = listed(Verdict::Slow, &|what| [SIGNAL, HEARTBEAT].contains(&what)).is_some();
    if lacks_signals || trials.iter().any(|trial| trial.detail == NOT_WOKEN) {
        out.add(Warning, "no-signals", "signals are missing or unreliable")
            .why("Waiters fall back to a timer, so they get a free lock up to 30 seconds late.")
            .remedy("Allow pub/sub and PING on Redis, or watches on etcd and ZooKeeper, also in any proxy.");
    }
    if let Some(names) = listed(Verdict::Forbidden, &|_| true) {
        // These two can succeed without a permission for any name.
        let uses_name = |what: &str| ![CLEAN_UP, HEARTBEAT].contains(&what);
        let is_any_usable = listed(Verdict::Works, &uses_name).or(listed(Verdict::Slow, &uses_name));
        let severity = if is_any_usable.is_some() { Note } else { Serious };
        out.add(severity, "permissions", &format!("this user may not use: {names}"))
            .why("A service needs the permissions of the objects that it uses, and of no others.")
            .remedy("Grant what the security guide lists. If the user may use only some names, pass one (--name).");
    }
}

/// Names the missing commands once, however many trials they stopped.
fn report_missing_commands(trials: &[Trial], access: &Access, out: &mut Findings) {
    if access.missing.is_empty() {
        return;
    }
    // A service may lack the commands of objects that it does not use. Nearly all use the mutex, if they have its keys.
    let is_unintended =
        |trial: &Trial| trial.what == MUTEX || trial.verdict == Verdict::Fails && trial.what != CLEAN_UP;
    let seems_usable = |trial: &Trial| matches!(trial.verdict, Verdict::Works | Verdict::Slow);
    let (severity, why) = if trials
        .iter()
        .any(|trial| trial.detail == COMMAND_MISSING && is_unintended(trial))
    {
        (Serious, "A service would fail as the trials did.")
    } else if trials
        .iter()
        .any(|trial| seems_usable(trial) && access.affected.contains(&trial.what))
    {
        (
            Warning,
            "An object that passed its trial needs one of them in other situations.",
        )
    } else {
        (
            Note,
            "A service needs the commands of the objects that it uses, and of no others.",
        )
    };
    let rules = Vec::from_iter(access.missing.iter().map(|command| format!("+{command}"))).join(" ");
    out.add(severity, "missing-commands", &format!("this user lacks {rules}"))
        .why(why)
        .remedy(
            "Grant what is needed with ACL SETUSER, on each master and replica. A renamed command needs its name back.",
        );
}
