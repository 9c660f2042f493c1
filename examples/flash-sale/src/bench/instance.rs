//! Runs the service as a child process of the benchmark.

use crate::arguments::StoreArguments;
use crate::service::LISTENS;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};

const START_LIMIT: Duration = Duration::from_secs(30);
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// A running instance. Dropping it kills the process. It also stops when its standard input closes, so it cannot
/// outlive the benchmark.
#[derive(Debug)]
pub(super) struct Instance {
    child: Child,
    input: ChildStdin,
    address: SocketAddr,
}

/// Why an instance failed to start.
#[derive(Debug, thiserror::Error)]
pub(super) enum InstanceError {
    #[error("an instance could not be started: {0}")]
    Process(std::io::Error),
    #[error("an instance failed to start; see its output above")]
    Silent,
}

impl Instance {
    /// Starts an instance on free ports and waits until it listens. The URLs are passed in the environment, so that
    /// `ps` does not show their passwords.
    pub(super) async fn start(stores: &StoreArguments, concurrency: u32) -> Result<Self, InstanceError> {
        let mut command = Command::new(std::env::current_exe().map_err(InstanceError::Process)?);
        command
            .args([
                "--listen",
                "127.0.0.1:0",
                "--metrics-listen",
                "127.0.0.1:0",
                "--stop-with-input",
            ])
            .args(["--max-waiters", &concurrency.saturating_mul(2).to_string()])
            .args(["--wait", "60s", "--time-limit", "70s", "--runs", "false"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C must reach only the benchmark, which then stops the instances gracefully.
            .process_group(0)
            .kill_on_drop(true);
        for (variable, url) in [
            ("FLASH_SALE_DATABASE", &stores.database),
            ("FLASH_SALE_LOCKS", &stores.locks),
        ] {
            match url {
                Some(url) => command.env(variable, url),
                None => command.env_remove(variable),
            };
        }
        let mut child = command.spawn().map_err(InstanceError::Process)?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(InstanceError::Silent);
        };
        let mut lines = BufReader::new(output).lines();
        let address = async {
            while let Ok(Some(line)) = lines.next_line().await {
                if let Some(url) = line.strip_prefix(LISTENS) {
                    return url.trim_start_matches("http://").trim_end_matches('/').parse().ok();
                }
            }
            None
        };
        let address = tokio::time::timeout(START_LIMIT, address).await.ok().flatten();
        // The remaining output is only a few lines.
        let address = address.ok_or(InstanceError::Silent)?;
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Ok(Self { child, input, address })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops the instance gracefully.
    pub(super) async fn stop(mut self) {
        drop(self.input);
        let _ = tokio::time::timeout(STOP_LIMIT, self.child.wait()).await;
    }
}
