//! `lockkeeper scripts`: lists the library's Lua scripts, or loads them into the Redis servers.

use std::io::{self, Write};

use lockkeeper::redis::{LuaScript, scripts as all_scripts};

use super::server::{exit_for, resolve, run_request, settings};
use super::{exit_for_output, print_error};
use crate::arguments::{ScriptsArguments, ScriptsTask, ServerArguments};
use crate::exit::Exit;
use crate::output::write_json;

pub(super) fn scripts(arguments: &ScriptsArguments) -> Exit {
    match &arguments.task {
        ScriptsTask::List { json } => exit_for_output(list(&mut io::stdout().lock(), &all_scripts(), *json)),
        ScriptsTask::Load(server) => load(server),
    }
}

fn list(out: &mut dyn Write, scripts: &[LuaScript], json: bool) -> io::Result<()> {
    if json {
        let scripts = scripts
            .iter()
            .map(|script| serde_json::json!({ "name": script.name, "hash": script.hash, "text": script.text }));
        let scripts: Vec<_> = scripts.collect();
        return write_json(out, &scripts);
    }

    for script in scripts {
        writeln!(out, "{}  {}", script.hash, script.name)?;
    }
    Ok(())
}

fn load(arguments: &ServerArguments) -> Exit {
    let server = match resolve(arguments) {
        Ok(server) => server,
        Err(exit) => return exit,
    };
    let servers = match run_request(settings(&server).load_scripts(server.url.reveal())) {
        Ok(servers) => servers,
        Err(exit) => return exit,
    };

    let mut outcome = Exit::Success;
    for load in &servers {
        if let Err(error) = &load.result {
            print_error(format_args!("{}: {error}", load.server));
            outcome = exit_for(error);
        }
    }

    let loaded = servers.iter().filter(|load| load.result.is_ok()).count();
    let printed = writeln!(
        io::stdout().lock(),
        "loaded {} scripts on {loaded} {}",
        all_scripts().len(),
        if loaded == 1 { "server" } else { "servers" }
    );
    match exit_for_output(printed) {
        Exit::Success => outcome,
        failed => failed,
    }
}
