//! `lockkeeper show`.

use std::io;
use std::time::Duration;

use lockkeeper::{Error, Holder, Inspection, Keeper, ObjectKind};

use super::server::{layout_name, resolve, run_request, with_keeper};
use super::{exit_for_output, print_error};
use crate::arguments::ShowArguments;
use crate::exit::Exit;
use crate::output::{HolderReport, LockReport, LockState, Paint, ProcessReport, WaiterReport, write_lock};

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

fn is_connected(holder: &Holder) -> Option<bool> {
    holder.process.as_ref()?.connected
}

/// Converts an inspection into the report that is printed.
pub(crate) fn report(found: &Inspection) -> LockReport {
    let milliseconds = |left: Duration| u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
    let is_rwlock = found.kind == Some(ObjectKind::RwLock);
    let holders: Vec<_> = found
        .holders
        .iter()
        .map(|holder| HolderReport {
            owner: holder.owner.clone(),
            holds: holder.holds,
            ttl_ms: holder.time_left.map(milliseconds),
            owner_hash: holder.owner_hash(),
            process: holder.process.clone().map(|process| ProcessReport {
                host: process.host,
                pid: process.pid,
                program: process.program,
            }),
            held_ms: holder.held_for.map(milliseconds),
            connected: is_connected(holder),
            description: match is_connected(holder) {
                None if holder.session.is_none() => format!("{holder}, connection unknown"),
                _ => holder.to_string(),
            },
            session: holder.session.clone(),
            address: holder.address,
            mode: is_rwlock.then_some(if holder.writes { "write" } else { "read" }),
            candidate: found.candidate.clone(),
        })
        .collect();
    let waiters = found.waiting.iter().map(|waiter| WaiterReport {
        owner: waiter.owner.clone(),
        ttl_ms: waiter.time_left.map(milliseconds),
    });
    LockReport {
        name: found.name.clone(),
        kind: found.kind,
        layout: found.layout.map(|layout| layout_name(layout).to_owned()),
        state: match found.cooldown {
            Some(_) => LockState::Cooldown,
            None if !holders.is_empty() => LockState::Held,
            None if found.kind.is_none_or(ObjectKind::has_holders) => LockState::Free,
            None => LockState::Set,
        },
        holders,
        waiters: waiters.collect(),
        counts: found.counts.clone(),
        cooldown_ms: found.cooldown.map(milliseconds),
        token: found.token.map(lockkeeper::Token::get),
    }
}

/// Warns if the key is not a lock, so that "free" is not mistaken for "can be acquired".
pub(super) fn warn_of_another_kind(found: &Inspection) {
    if let Some(kind) = found.kind.filter(|kind| !kind.has_holders()) {
        print_error(format_args!("the key is a {kind}, not a lock"));
    }
}
