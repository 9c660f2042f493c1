//! `lockkeeper console`: connects to the lock server, and runs the web console until a signal stops it.

use super::server::{close, connect_eventually, exit_for, resolve};
use super::{print_document, print_error};
use crate::arguments::{ConsoleArguments, Server};
use crate::console::{Console, ConsoleError};
use crate::exit::Exit;
use crate::runtime::block_on_and_shut_down;
use tokio::signal::unix::{SignalKind, signal};

/// Prefix of the output line that has the console's URL.
const URL_PREFIX: &str = "lockkeeper console on ";

pub(super) fn console(arguments: &ConsoleArguments) -> Exit {
    let server = match resolve(&arguments.server) {
        Ok(server) => server,
        Err(exit) => return exit,
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(problem) => {
            print_error(problem);
            return Exit::Failure;
        }
    };

    match block_on_and_shut_down(runtime, serve(arguments, &server)) {
        Ok(()) => Exit::Success,
        Err(ConsoleError::Locks(error)) => {
            print_error(&error);
            exit_for(&error)
        }
        Err(error) => {
            print_error(&error);
            error.exit()
        }
    }
}

/// Serves until SIGINT or SIGTERM arrives.
async fn serve(arguments: &ConsoleArguments, server: &Server) -> Result<(), ConsoleError> {
    // Install the signal handlers before the first request is served.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;

    let keeper = connect_eventually(server).await?;
    let console = Console::start(arguments, server.url.to_string(), keeper.clone()).await?;

    let mut banner = format!("{URL_PREFIX}{}\n", console.address());
    if let Some(token) = console.new_token() {
        banner.push_str(&format!("force-unlock token: {token}\n"));
    }
    print_document(banner.as_bytes());

    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    console.stop().await;
    close(&keeper).await;
    Ok(())
}
