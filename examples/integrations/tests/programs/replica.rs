//! A replica whose work fails, or lasts until the test lets it finish. `lifecycle.rs` starts it as a process.

use std::env::var;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use lockkeeper::{HoldView, Job, JobRun, Keeper};
use lockkeeper_testkit::block_until;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tracing::info;

/// How long work has to stop after its hold is lost. A shutdown must wait for running work beyond this time.
pub(crate) const MARGIN: Duration = Duration::from_millis(300);
/// The job's period. It is over a year, so that the job does not come due by itself during a test.
pub(crate) const PERIOD: Duration = Duration::from_hours(400 * 24);

/// What a replica does. The last four kinds of work last until the test opens the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// A leader whose work returns an error.
    FailingLeader,
    /// A leader whose work returns at once.
    ReturningLeader,
    /// A job that panics.
    PanickingJob,
    /// Work under `Mutex::carry`, whose caller is cancelled as soon as the work begins.
    AbandonedCarry,
    /// A job on a blocking thread, which cannot be cancelled.
    BlockingJob,
    /// The same job, which the test lets finish within its margin.
    JobWithinMargin,
    /// A job that could be cancelled, and that is never retried.
    AtMostOnceJob,
}

impl Work {
    pub(crate) const ALL: [Self; 7] = [
        Self::FailingLeader,
        Self::ReturningLeader,
        Self::PanickingJob,
        Self::AbandonedCarry,
        Self::BlockingJob,
        Self::JobWithinMargin,
        Self::AtMostOnceJob,
    ];
}

pub(crate) fn job(keeper: &Keeper, name: &str) -> Job {
    keeper.job(name).once_per(PERIOD).margin(MARGIN)
}

/// Logs `event: EVENT PID`, which the test reads.
fn report(event: &str) {
    info!("event: {event} {}", std::process::id());
}

/// Blocks until the test opens the gate, by creating the file that `GATE` names.
fn wait_for_gate() {
    let gate = var("GATE").unwrap();
    block_until("the gate", Duration::from_mins(1), || Path::new(&gate).exists());
}

async fn failing(_hold: HoldView) -> Result<()> {
    report("start");
    bail!("the query has failed")
}

async fn returning(_hold: HoldView) -> Result<()> {
    report("start");
    Ok(())
}

async fn panicking(_run: JobRun) -> Result<()> {
    report("start");
    panic!("the report is empty")
}

async fn cancellable(_held: impl Sized) -> Result<()> {
    report("start");
    spawn_blocking(wait_for_gate).await?;
    report("finish");
    Ok(())
}

async fn blocking(run: JobRun) -> Result<()> {
    let thread = spawn_blocking(move || {
        report("start");
        wait_for_gate();
        report("finish");
        drop(run);
    });
    Ok(thread.await?)
}

async fn serve(keeper: &Keeper, name: &str, work: Work) -> Result<()> {
    match work {
        Work::FailingLeader => keeper.election(name).lead(failing).await,
        Work::ReturningLeader => keeper.election(name).lead(returning).await,
        Work::PanickingJob => job(keeper, name).repeat(panicking).await,
        Work::BlockingJob | Work::JobWithinMargin => job(keeper, name).repeat(blocking).await,
        Work::AtMostOnceJob => job(keeper, name).at_most_once().repeat(cancellable).await,
        Work::AbandonedCarry => {
            let mutex = keeper.mutex(name).margin(MARGIN);
            let (began, has_begun) = oneshot::channel();
            let payment = mutex.carry(|hold| {
                began.send(()).unwrap();
                cancellable(hold)
            });

            // Drop the call once its work has begun, as a server does when its client disconnects.
            tokio::select! {
                _ = payment => Ok(()),
                _ = has_begun => Ok(()),
            }
        }
    }
}

/// Not a test of its own: the replica's process. It serves until SIGTERM, and then closes its keeper.
#[test(worker)]
async fn main() {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let keeper = Keeper::connect_lazy(&var("LOCKKEEPER_URL").unwrap()).unwrap();
    let name = var("NAME").unwrap();
    let work = var("WORK").unwrap();
    let work = Work::ALL
        .into_iter()
        .find(|known| format!("{known:?}") == work)
        .unwrap();

    let mut terminate = signal(SignalKind::terminate()).unwrap();
    report("ready");

    let shutdown = async {
        terminate.recv().await;
        report("closing");
        Ok(keeper.close().await)
    };
    tokio::try_join!(serve(&keeper, &name, work), shutdown).unwrap();
}
