//! `lockkeeper elect`: campaigns in an election, and runs a command during each term as the leader.
//!
//! Each term works like one `lockkeeper run`. The holder thread (`holder.rs`) wins the leadership with the library's
//! `Candidacy` and keeps it, while the supervisor runs the command on the main thread. All terms share one keeper.
//!
//! `Election::lead` would not do. It only logs errors, does not report whether a resignation was confirmed, and pauses
//! for longer after each short term.

use std::time::Duration;

use lockkeeper::{Error, LossReason, Unlocked};

use super::holder::{Held, Holder};
use super::outage::Outage;
use super::request::{LockRequest, LockType};
use super::run::failed;
use super::server::resolve;
use super::warnings::print_setup_warnings;
use super::{print_error, print_verbose};
use crate::arguments::ElectArguments;
use crate::exit::Exit;
use crate::supervisor::{Hold, HoldStatus, Mode, Moment, Supervisor, Termination, Waited};

/// The pause between two terms. It lets other candidates go first, and prevents a busy loop if the command fails at
/// once.
const PAUSE_BETWEEN_TERMS: Duration = Duration::from_secs(1);

/// What to do after a term.
enum AfterTerm {
    /// Campaign for another term.
    Term,
    /// Exit with this code.
    End(Exit),
}

/// Campaigns repeatedly, and runs the command during each term.
pub(super) fn elect(arguments: &ElectArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server.for_program(arguments.work.program()),
        Err(exit) => return exit,
    };
    let mut supervisor = match Supervisor::prepare(Mode::Elect) {
        Ok(supervisor) => supervisor,
        Err(problem) => return failed(problem),
    };
    print_setup_warnings(arguments.work.verbosity);

    let campaign = Campaign {
        arguments,
        outage: Outage::default(),
    };
    let (promise, mut outcome) = supervisor.promise();
    let mut holder = match Holder::start(server, campaign.request(false), supervisor.waker(), promise) {
        Ok(holder) => holder,
        Err(problem) => return failed(problem),
    };

    let exit = loop {
        let held = match supervisor.wait_for(&outcome) {
            Ok(Waited::Done(Ok(held))) => held,
            Ok(Waited::Done(Err(failure))) => {
                print_error(&failure.message);
                break failure.exit;
            }
            Ok(Waited::Interrupted(signal)) => break Exit::Signalled(signal),
            Ok(Waited::Gone) => break failed("the campaigning thread exited unexpectedly"),
            Err(problem) => break failed(problem),
        };

        let next = campaign.lead(&mut supervisor, &held);
        let was_lost = matches!(held.hold.status(), HoldStatus::Lost { .. });
        // A resignation waits until all views of the term are dropped.
        drop(held);
        let resigned = holder.release();
        if !was_lost {
            campaign.report_resignation(resigned);
        }

        if let AfterTerm::End(exit) = next {
            break exit;
        }
        match supervisor.pause_until(Moment::now().after(PAUSE_BETWEEN_TERMS)) {
            Ok(Waited::Interrupted(signal)) => break Exit::Signalled(signal),
            Ok(_) => {}
            Err(problem) => break failed(problem),
        }

        let promise;
        (promise, outcome) = supervisor.promise();
        holder.acquire_again(campaign.request(true), promise);
    };

    // A term may have been won just after an interrupt. Its view would keep the resignation waiting.
    drop(outcome);
    holder.finish();
    exit
}

struct Campaign<'a> {
    arguments: &'a ElectArguments,
    outage: Outage,
}

impl Campaign<'_> {
    /// Prints why a resignation has failed, if it has. `resigned` is the result of [`Holder::release`].
    fn report_resignation(&self, resigned: Option<Result<Unlocked, Error>>) {
        let reason = match resigned {
            Some(Err(
                error @ Error::Lost {
                    reason: LossReason::GoneOnServer,
                    ..
                },
            )) => {
                return print_error(format_args!(
                    "the command may have overlapped with another leader: {error}"
                ));
            }
            Some(Ok(_) | Err(Error::Lost { .. })) => return,
            Some(Err(error)) => error.to_string(),
            None => "timed out waiting for the reply".to_owned(),
        };

        self.outage.note_failure();
        print_error(format_args!(
            "the server did not confirm the resignation, so the term will expire with its lease: {reason}"
        ));
    }

    /// Runs the command for one term, and decides whether to campaign again.
    fn lead(&self, supervisor: &mut Supervisor, held: &Held) -> AfterTerm {
        if !self.arguments.work.verbosity.quiet {
            print_error(format_args!(
                "became the leader of {}; starting the command",
                held.environment.quoted_names()
            ));
        }

        let variables = held.environment.variables();
        let ended = match supervisor.run(&self.arguments.work.words(), &variables, &held.hold) {
            Ok(ended) => ended,
            Err(problem) => return AfterTerm::End(failed(problem)),
        };

        print_verbose(self.arguments.work.verbosity, &ended.termination);
        if ended.lost {
            let loss = held.hold.loss();
            if matches!(loss, LossReason::RenewalFailed(_)) {
                self.outage.note_failure();
            }
            print_error(format_args!(
                "the leadership of {} was lost, so the command was stopped: {loss}",
                held.environment.quoted_names()
            ));
        }

        if ended.asked_to_end || matches!(ended.termination, Termination::NotStarted(_)) {
            return AfterTerm::End(ended.exit());
        }

        let (next, announcement) = if self.arguments.once {
            (AfterTerm::End(ended.exit()), "resigning")
        } else {
            (
                AfterTerm::Term,
                "campaigning again (with --once, lockkeeper exits instead)",
            )
        };
        if !ended.lost && !matches!(ended.termination, Termination::Exited(0)) {
            print_error(format_args!("{}; {announcement}", ended.termination));
        }
        next
    }

    fn request(&self, has_led: bool) -> LockRequest {
        LockRequest {
            names: vec![self.arguments.name().to_owned()],
            lock_type: LockType::Leadership {
                candidate: self.arguments.candidate.clone(),
                has_led,
            },
            lease: self.arguments.work.to_lease(),
            wait: None,
            max_hold: self.arguments.work.max_hold,
            verbosity: self.arguments.work.verbosity,
            outage: self.outage.clone(),
        }
    }
}
