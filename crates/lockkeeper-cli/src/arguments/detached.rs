//! The options of `acquire`, `extend` and `release`, which keep a mutex between the jobs of a pipeline.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lockkeeper::{DetachedHold, parse_duration};

use super::layout::Layout;
use super::name::parse_name_to_lock;
use super::secret::Secret;
use super::server::ServerArguments;
use super::work::Verbosity;

/// The environment variable for the text of a detached hold. An option would be visible to other users in `ps`.
pub(super) const HOLD_VARIABLE: &str = "LOCKKEEPER_HOLD";

/// The notes on `acquire` in its help and in the manual.
pub const ACQUIRE_NOTES: &str = "\
acquire is for steps that are separate jobs. In one script, put all steps under one run, which keeps the lock until a \
stopped step has exited.

The lock stays held for its time after lockkeeper has exited, and nothing renews it. extend, release and run --resume \
take the printed text in LOCKKEEPER_HOLD or from --hold-file, on any machine. They exit with 79 if the hold has ended. \
The text is a secret, because whoever has it can release the lock. acquire prints it before the lock gets its whole \
time. So if acquire fails after printing it, run release.

ZooKeeper cannot keep such a lock. A quorum cannot resume it, and limits its time to the quarantine.";

/// `lockkeeper acquire`.
#[derive(Debug, Args)]
#[command(after_long_help = ACQUIRE_NOTES)]
pub struct AcquireArguments {
    /// The lock and its server.
    #[command(flatten)]
    pub mutex: MutexArguments,

    /// How long the lock stays held, unless it is extended or released
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_time)]
    pub time: Duration,

    /// Who has the lock or why, such as the address of a pipeline; show and blocked callers print it
    #[arg(long, value_name = "TEXT", value_parser = parse_note)]
    pub note: Option<String>,

    /// The total timeout for connecting and acquiring; 0 tries once
    /// [default: none for the lock, 10s for a server that is down]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub wait: Option<Duration>,

    /// The exit code if another client has the lock; an unreachable server still gives 69 [default: 75]
    #[arg(long, value_name = "CODE")]
    pub busy_code: Option<u8>,

    /// Which messages are printed.
    #[command(flatten)]
    pub verbosity: Verbosity,
}

/// `lockkeeper extend`.
#[derive(Debug, Args)]
pub struct ExtendArguments {
    /// The lock and its server.
    #[command(flatten)]
    pub mutex: MutexArguments,

    /// The hold to extend.
    #[command(flatten)]
    pub hold: HoldArguments,

    /// How long the lock stays held from now; a longer time that is left stays as it is
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_time)]
    pub time: Duration,
}

/// `lockkeeper release`.
#[derive(Debug, Args)]
pub struct ReleaseArguments {
    /// The lock and its server.
    #[command(flatten)]
    pub mutex: MutexArguments,

    /// The hold to release.
    #[command(flatten)]
    pub hold: HoldArguments,
}

/// The options that name one mutex.
#[derive(Debug, Args)]
pub struct MutexArguments {
    /// The server to connect to.
    #[command(flatten)]
    pub server: ServerArguments,

    /// How the lock is stored on Redis
    #[arg(long, value_enum, default_value = "redisson")]
    pub layout: Layout,

    /// The lock's name; put it after -- if it begins with a dash
    #[arg(value_name = "NAME", value_parser = parse_name_to_lock)]
    pub name: String,
}

/// Where the text of a detached hold comes from.
#[derive(Debug, Args)]
pub struct HoldArguments {
    /// A file with the text that acquire has printed (or set LOCKKEEPER_HOLD)
    #[arg(long, value_name = "FILE")]
    pub hold_file: Option<PathBuf>,
}

impl HoldArguments {
    /// Reads the hold from the file, or else from the environment. The error never contains its text.
    pub(crate) fn read(&self) -> Result<DetachedHold, String> {
        let text = match &self.hold_file {
            Some(path) => Secret::from_file(path)
                .map_err(|problem| format!("cannot read the hold file {}: {problem}", path.display()))?,
            None => Secret::from_environment(HOLD_VARIABLE).ok_or_else(|| {
                format!(
                    "no hold is given; set {HOLD_VARIABLE} to the text that acquire has printed, or pass --hold-file"
                )
            })?,
        };
        text.reveal().parse().map_err(|error| format!("{error}"))
    }
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).map_err(|error| error.to_string())?;
    (!time.is_zero())
        .then_some(time)
        .ok_or_else(|| "it must not be 0".to_owned())
}

/// The library checks this only once it has the lock, which may be after a long wait.
fn parse_note(text: &str) -> Result<String, String> {
    let limit = DetachedHold::MAX_NOTE_BYTES;
    let note = (text.len() <= limit).then(|| text.to_owned());
    note.ok_or_else(|| format!("it has {} bytes, but at most {limit} are allowed", text.len()))
}
