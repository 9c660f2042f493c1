//! Which steps a [survey](super::survey), a [standoff](super::standoff) or a [pause](super::pause) holds back.

use std::sync::atomic::Ordering;

use super::{CurrentMaster, State};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::base::{read_lock, write_lock};
use crate::engine::{Action, BarrierAction, Cause, ForceRelease, Step, StepError, WRITER};

impl CurrentMaster {
    pub(in crate::backend::redis) fn is_restricted(&self) -> bool {
        self.is_restricted.load(Ordering::Acquire)
    }

    pub(in crate::backend::redis) fn check_standoff(&self) -> Result<(), StepError> {
        if !self.is_restricted() {
            return Ok(());
        }
        self.update(|state, now| state.standoff(now))
            .map_or(Ok(()), |cause| Err(StepError::none(cause)))
    }

    /// Fails if a standoff forbids the step. Otherwise returns whether it must wait for a survey, which may find one.
    ///
    /// A keeper may always give up what it has. A brief standoff also lets running work keep its locks.
    pub(in crate::backend::redis) fn check_step(&self, step: &Step) -> Result<bool, StepError> {
        match step {
            Step::Release(release) if release.owner.is_detached() => {
                self.note_name(&release.target.name);
                return Ok(true);
            }
            Step::Release(_) | Step::ReturnTicket(_) => return Ok(false),
            _ if serves_running_work(step) => {
                if self.is_restricted() && self.update(|state, _| state.rule.rivals.has_lasting()) {
                    self.check_standoff()?;
                }
                return Ok(false);
            }
            Step::Acquire(acquire) => self.note_name(&acquire.target.name),
            Step::Operate(operation) => self.note_name(&operation.target.name),
            Step::ForceRelease(ForceRelease(target)) => self.note_name(&target.name),
            _ => {}
        }

        if !self.survey.is_due() {
            self.check_standoff()?;
        }
        Ok(true)
    }

    /// Keeps a name for the probe's key. The first one has a comparison repeated, which may have failed without it.
    fn note_name(&self, name: &Name) {
        if (self.is_restricted() || read_lock(&self.own_name).is_none())
            && write_lock(&self.own_name).replace(name.clone()).is_none()
            && (self.survey.has_suspect() || self.check_standoff().is_err())
        {
            self.survey.request(None);
        }
    }

    /// Fails while acquires must wait. Returns `false` if a pause will begin once the server has run a script.
    pub(in crate::backend::redis) fn check_pause(&self, server: &str) -> Result<bool, StepError> {
        let result = self.update(|state, now| match state.standoff(now) {
            Some(cause) => Err(cause),
            // The nodes of a quorum have a quarantine instead.
            None if state.master.config.is_quorum_node() => Ok(true),
            None if state.rule.pause.awaits_script() => Ok(false),
            None => state.rule.pause.cause(server, now).map_or(Ok(true), Err),
        });
        result.map_err(StepError::none)
    }

    /// Notes that the master has run a script, or has refused it because it was not ready.
    pub(in crate::backend::redis) fn note_script(&self, has_run: bool) {
        self.update(|state, now| state.rule.pause.note_script(has_run, now));
    }
}

impl State {
    pub(super) fn standoff(&self, now: Moment) -> Option<Cause> {
        let rival = self.rule.rivals.worst()?;
        Some(Cause::TwoMasters {
            detail: rival.describe(&self.master.config.server(), self.rule.address, now),
            young_until: rival.young_until,
        })
    }
}

fn serves_running_work(step: &Step) -> bool {
    match step {
        Step::Operate(operation) => matches!(
            operation.action,
            Action::RaiseMark { .. } | Action::Barrier(BarrierAction::Heartbeat { .. })
        ),
        // A downgrade, or a transfer by a live holder. An upgrade takes more, and a detached hold may be elsewhere.
        Step::Acquire(acquire) => acquire.is_by_live_holder() && acquire.target.spec != &WRITER,
        _ => matches!(step, Step::Renew(_)),
    }
}
