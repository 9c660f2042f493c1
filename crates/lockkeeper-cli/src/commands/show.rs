//! `lockkeeper show`.

use std::io;

use lockkeeper::{Error, Inspection, Keeper};

use super::server::{resolve, run_request, with_keeper};
use super::{exit_for_output, print_error};
use crate::arguments::ShowArguments;
use crate::exit::Exit;
use crate::output::{Paint, write_lock};
use crate::report::report;

pub(super) fn show(arguments: &ShowArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };
    let found = run_request(with_keeper(&server, async |keeper| {
        inspect(keeper, &arguments.name).await
    }));
    match found {
        Ok(found) => {
            let report = report(&found);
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
pub(super) async fn inspect(keeper: &Keeper, name: &str) -> Result<Inspection, Error> {
    let mut found = keeper.inspect(name).await?;
    keeper.check_connections([&mut found]).await;
    Ok(found)
}

/// Warns if the key is not a lock, so that "free" is not mistaken for "can be acquired".
pub(super) fn warn_of_another_kind(found: &Inspection) {
    if let Some(kind) = found.kind.filter(|kind| !kind.has_holders()) {
        print_error(format_args!("the key is a {kind}, not a lock"));
    }
}
