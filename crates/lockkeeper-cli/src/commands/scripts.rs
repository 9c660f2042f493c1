//! `lockkeeper scripts`.

use std::io::{self, Write};

use lockkeeper::redis::{LuaScript, load_scripts_everywhere, scripts as all_scripts};

use super::server::{exit_for, nodes, resolve, run_request};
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
    if server.has_sessions() {
        print_error("only Redis and Valkey run scripts; etcd and ZooKeeper need none");
        return Exit::Usage;
    }
    let servers = match run_request(async { load_scripts_everywhere(nodes(&server)?).await }) {
        Ok(servers) => servers,
        Err(exit) => return exit,
    };
    let mut outcome = Exit::Success;
    for server in &servers {
        if let Some(error) = &server.error {
            print_error(format_args!("{}: {error}", server.server));
            outcome = exit_for(error);
        }
    }
    let loaded = servers.iter().filter(|server| server.error.is_none()).count();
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
