//! `lockkeeper ls`: scans once for the locks that match a pattern, and prints them.

use std::io;

use super::exit_for_output;
use super::server::{resolve, run_request, with_keeper};
use crate::arguments::ListArguments;
use crate::exit::Exit;
use crate::observation::Snapshot;
use crate::output::{Paint, screen, write_list};

pub(super) fn list(arguments: &ListArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };

    let limit = usize::try_from(arguments.filter.limit).unwrap_or(usize::MAX);
    let snapshot = run_request(with_keeper(&server, async |keeper| {
        Snapshot::read(keeper, &arguments.filter.pattern, limit, arguments.filter.foreign).await
    }));

    match snapshot {
        Ok(snapshot) => exit_for_output(write_list(
            &mut io::stdout().lock(),
            &snapshot,
            arguments.json,
            Paint::for_output(),
            screen().map(|(columns, _)| columns),
        )),
        Err(exit) => exit,
    }
}
