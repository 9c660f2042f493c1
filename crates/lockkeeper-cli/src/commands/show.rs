//! `lockkeeper show`: inspects one lock, and prints its holders and waiters.

use std::io;

use lockkeeper::{Error, Inspection, Keeper, ObjectKind};

use super::server::{resolve, run_request, with_keeper};
use super::{exit_for_output, print_error};
use crate::arguments::{ShowArguments, slip_in_name};
use crate::exit::Exit;
use crate::foreign::{Foreign, key_on_etcd};
use crate::output::{Paint, sanitized, write_lock};
use crate::report::report;

pub(super) fn show(arguments: &ShowArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };

    let found = run_request(with_keeper(&server, async |keeper| {
        let found = inspect(keeper, &arguments.name, arguments.foreign).await?;
        // The state is worth showing even if this fails, as on a store without jobs.
        let first_due = match found.kind {
            None | Some(ObjectKind::Mutex) if found.mark.is_none() => keeper.job_first_due(&arguments.name).await.ok(),
            _ => None,
        };
        Ok(report(&found).with_first_due(first_due.flatten()))
    }));
    match found {
        Ok(report) => {
            if report.kind.is_none() && report.name.contains(['*', '?']) {
                print_error("show takes one exact name; to list the locks that match a pattern, use lockkeeper ls");
            }
            if let Some(slip) = slip_in_name(&report.name).filter(|_| report.kind.is_none()) {
                print_error(slip);
            }
            exit_for_output(write_lock(
                &mut io::stdout().lock(),
                &report,
                arguments.json,
                Paint::for_output(),
            ))
        }
        Err(exit) => exit,
    }
}

/// Inspects a name, and checks whether its holders are connected.
pub(super) async fn inspect(keeper: &Keeper, name: &str, foreign: Foreign) -> Result<Inspection, Error> {
    let found = keeper.inspect(name).await?;
    if foreign.is_data(&found) {
        print_error(advice_for_data(&found));
    }
    let mut found = foreign.classify(found);
    keeper.look_up_holder_connections([&mut found]).await;
    Ok(found)
}

/// The message for a key that [counts as data](Foreign::is_data).
fn advice_for_data(found: &Inspection) -> String {
    match key_on_etcd(found) {
        Some(key) => format!(
            "the key \"{}\" below this name may be application data; if it is a lock, add --foreign",
            sanitized(key)
        ),
        None => "the key may be application data; if it is a lock, a semaphore or a latch, add --foreign".to_owned(),
    }
}
