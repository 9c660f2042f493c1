//! Starts and controls the worker processes, each of which runs a share of the buyers.

use crate::error::SaleError;
use crate::message::{BEGIN, FromWorker, WORKER_SUBCOMMAND};
use crate::plan::Plan;
use crate::server::Server;
use crate::tally::Tally;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::{Instant, timeout_at};

/// Timeout for the workers to start and connect.
const READY_TIMEOUT: Duration = Duration::from_mins(1);

/// Worker processes that are connected and ready to begin. Dropping the pool kills them.
#[derive(Debug)]
pub(crate) struct WorkerPool(Vec<Worker>);

/// One worker process.
#[derive(Debug)]
struct Worker {
    child: Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl WorkerPool {
    /// Starts a worker for each plan and waits until all are connected.
    pub(crate) async fn start(plans: Vec<Plan>, server: &Server) -> Result<Self, SaleError> {
        let mut workers = Vec::new();
        for plan in plans {
            let mut worker = Worker::start(server)?;
            worker.send(&plan.to_string()).await?;
            workers.push(worker);
        }

        let deadline = Instant::now() + READY_TIMEOUT;
        for worker in &mut workers {
            match timeout_at(deadline, worker.receive()).await {
                Ok(FromWorker::Ready) => {}
                Ok(FromWorker::Failed(error)) => return Err(error),
                Ok(_) => return Err(SaleError::Process("unexpected message".to_owned())),
                Err(_) => return Err(SaleError::Process("timed out waiting for it to connect".to_owned())),
            }
        }
        Ok(Self(workers))
    }

    /// Starts the sale in all workers and adds up their tallies. `done` counts the completed requests.
    pub(crate) async fn work(self, done: Arc<AtomicU64>) -> Result<Tally, SaleError> {
        let mut working = FuturesUnordered::new();
        for worker in self.0 {
            working.push(worker.work(Arc::clone(&done)));
        }

        let mut whole = Tally::default();
        while let Some(tally) = working.next().await {
            whole.add(&tally?);
        }
        Ok(whole)
    }
}

impl Worker {
    fn start(server: &Server) -> Result<Self, SaleError> {
        let failed = |error: std::io::Error| SaleError::Process(error.to_string());
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command
            .arg(WORKER_SUBCOMMAND)
            .envs(server.to_environment())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);

        let mut child = command.spawn().map_err(failed)?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(SaleError::Process("its standard input or output is missing".to_owned()));
        };

        Ok(Self {
            child,
            stdin,
            stdout: BufReader::new(stdout).lines(),
        })
    }

    async fn send(&mut self, message: &str) -> Result<(), SaleError> {
        let line = format!("{message}\n");
        let written = self.stdin.write_all(line.as_bytes()).await;
        written.map_err(|error| SaleError::Process(error.to_string()))
    }

    /// Reads the worker's next message. A closed pipe or an invalid message becomes `Failed`.
    async fn receive(&mut self) -> FromWorker {
        let failed = |text: String| FromWorker::Failed(SaleError::Process(text));
        match self.stdout.next_line().await {
            Ok(Some(line)) => FromWorker::parse(&line).unwrap_or_else(|| failed("invalid message".to_owned())),
            Ok(None) => failed("it exited before it finished".to_owned()),
            Err(error) => failed(error.to_string()),
        }
    }

    async fn work(mut self, done: Arc<AtomicU64>) -> Result<Tally, SaleError> {
        self.send(BEGIN).await?;

        let mut counted = 0;
        loop {
            match self.receive().await {
                FromWorker::Done(now) => {
                    done.fetch_add(now.saturating_sub(counted), Ordering::Relaxed);
                    counted = now;
                }
                FromWorker::Finished(tally) => {
                    // The worker exits when its standard input closes.
                    drop(self.stdin);
                    let _ = self.child.wait().await;
                    return Ok(tally);
                }
                FromWorker::Failed(error) => return Err(error),
                FromWorker::Ready => return Err(SaleError::Process("unexpected message".to_owned())),
            }
        }
    }
}
