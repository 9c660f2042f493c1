//! Judges the holds of a run by the guide.
//!
//! Two holders, a token that falls, a lost hold, an undone release and a read that misses a hold are violations, unless
//! the model's history matches one of the [`exceptions`] that the documents state. So is a wrong choice among [`rivals`].

mod case;
mod exceptions;
mod losses;
mod reads;
mod releases;
mod rivals;
mod splits;

use std::fmt;
use std::time::Duration;

use lockkeeper_redis_model::History;
use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::history::{self, Ending, Entry, Grant};

use self::case::{Case, Overlap};
pub(crate) use self::exceptions::Exception;
use crate::search::calls::{Hold, Results};
use crate::search::scenario::{Object, PERMITS, Scenario};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Excepted(Exception),
    Violation,
}

impl From<Option<Exception>> for Verdict {
    fn from(exception: Option<Exception>) -> Self {
        exception.map_or(Self::Violation, Self::Excepted)
    }
}

/// Something that a user would not expect, and whether the documents allow it.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) verdict: Verdict,
    what: String,
}

impl Finding {
    /// Something that no document allows.
    pub(crate) fn violation(what: String) -> Self {
        Self {
            verdict: Verdict::Violation,
            what,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.verdict, self.what)
    }
}

pub(crate) fn judge(scenario: &Scenario, history: &History, results: &Results) -> Vec<Finding> {
    let Results {
        holds,
        undone,
        absences,
        standoffs,
    } = results;
    let case = |hold| Case::new(scenario, history, hold);
    let mut findings = Vec::new();

    for fault in checker_faults(scenario, holds) {
        let hold_of = |entry: &Entry| &holds[usize::try_from(entry.number).unwrap()];
        findings.push(match &fault {
            Fault::Overlap(pair) => judge_rivals(&[case(hold_of(&pair.0))], &case(hold_of(&pair.1))),
            Fault::TooMany { entry, .. } => {
                let second = hold_of(entry);
                let is_beside = |hold: &&Hold| hold.name == second.name && hold.id != second.id;
                let is_active = |hold: &&Hold| (hold.from..hold.until).contains(&second.from);
                let others: Vec<_> = holds.iter().filter(is_beside).filter(is_active).map(case).collect();
                judge_rivals(&others, &case(second))
            }
            Fault::TokenNotRisen(pair) => judge_token(&case(hold_of(&pair.0)), &case(hold_of(&pair.1))),
            _ => unreachable!("the other checks are not run"),
        });
    }

    findings.extend(holds.iter().filter_map(|hold| losses::judge(&case(hold))));
    findings.extend((undone.iter()).map(|[release, extension]| releases::judge(&case(release), &case(extension))));
    findings.extend(holds.iter().filter_map(|hold| rivals::judge_grant(&case(hold))));
    findings.extend(standoffs.iter().filter_map(|call| rivals::judge_standoff(&case(call))));
    for read in absences {
        let is_missed = |hold: &&Hold| hold.name == read.name && hold.from < read.called && read.until < hold.until;
        findings.extend((holds.iter().filter(is_missed)).map(|hold| reads::judge(&case(read), &case(hold))));
    }
    findings
}

/// Judges a keeper that does not lock again after the faults.
pub(crate) fn judge_lockout(scenario: &Scenario, history: &History, what: String) -> Finding {
    Finding {
        verdict: exceptions::for_lockout(scenario, history).into(),
        what,
    }
}

/// Runs the test kit's checker. The number of an entry is the index of its hold.
fn checker_faults(scenario: &Scenario, holds: &[Hold]) -> Vec<Fault> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap();
    let entry = |(hold, number): (&Hold, u64)| Entry {
        process: hold.process.to_string(),
        number,
        object: hold.name.clone(),
        sharing: hold.sharing,
        called: nanos(hold.called),
        ending: Some(Ending::Granted(Grant {
            owner: hold.id.clone().unwrap_or_default(),
            token: hold.token,
            returned: nanos(hold.from),
            deadline: None,
            release_called: Some(nanos(hold.until)),
            lost: None,
            process_ended: None,
        })),
    };

    let checked = history::History::from_entries(holds.iter().zip(0..).map(entry));
    let mut faults = [checked.overlaps(), checked.falling_tokens()].concat();
    if scenario.object == Object::Semaphore {
        faults.extend(
            scenario
                .names
                .iter()
                .flat_map(|name| checked.more_than(PERMITS as usize, name)),
        );
    }
    faults
}

/// Judges a grant beside earlier holds that should have prevented it. Losing any one of those explains it.
fn judge_rivals(earlier: &[Case<'_>], second: &Case<'_>) -> Finding {
    // A reply can be late, so the hold that began second may be the one that the servers have lost.
    let overlaps = earlier
        .iter()
        .flat_map(|first| [Overlap::of(first, second), Overlap::of(second, first)]);
    let verdicts = overlaps.map(|overlap| Verdict::from(exceptions::for_overlap(&overlap)));

    let Hold {
        process, name, from, ..
    } = second.hold;
    let first = earlier[0].hold;
    let until = first.until.min(second.hold.until);
    Finding {
        verdict: verdicts.min().unwrap(),
        what: format!(
            "keepers {} and {process} both hold {name:?} from {from:?} to {until:?}",
            first.process
        ),
    }
}

fn judge_token(first: &Case<'_>, second: &Case<'_>) -> Finding {
    let Hold {
        process, name, from, ..
    } = second.hold;
    Finding {
        verdict: exceptions::for_token(first, second).into(),
        what: format!("keeper {process} gets {name:?} at {from:?} with a token that has not risen"),
    }
}
