//! Describes the process that holds a lock, for inspections and error messages.
//!
//! [`Process`] is the description: host, pid and program. [`ProcessId`] is a random id of the keeper, and not the pid.
//! Each owner id contains it, and the server stores the description under it.

use std::fmt;
use std::sync::LazyLock;

/// The longest host or program name. Longer ones are truncated.
const MAX_LABEL_CHARS: usize = 128;

/// The process of a [`Holder`](crate::Holder), as reported by that process.
///
/// `Display` prints `orders on web-7 (pid 4211)`. Both names have at most 128 printable ASCII characters and no spaces,
/// so they are safe in a log line. They are not verified.
///
/// # Examples
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let keeper = lockkeeper::Keeper::embedded();
/// let guard = keeper.mutex("lock:job").lock().await?;
/// let found = keeper.inspect("lock:job").await?;
/// assert_eq!(found.holders[0].process.as_ref().unwrap().pid, std::process::id());
/// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Process {
    /// The host name. On Kubernetes, this is the name of the pod.
    pub host: String,
    /// The process id on that host, or inside its container.
    pub pid: u32,
    /// The configured client name, by default the file name of the executable.
    pub program: String,
    /// Whether the process is connected to the deployment. `None` if that is unknown or was not
    /// [checked](crate::Keeper::look_up_holder_connections).
    pub connected: Option<bool>,
}

impl Process {
    /// Creates a description. The names may come from another client, so they are made safe for logs.
    pub(crate) fn new(host: &str, pid: u32, program: &str) -> Self {
        Self {
            host: label(host),
            pid,
            program: label(program),
            connected: None,
        }
    }

    /// Describes the calling process.
    pub(crate) fn current() -> Self {
        static HOST: LazyLock<String> = LazyLock::new(|| gethostname::gethostname().to_string_lossy().into_owned());
        static PROGRAM: LazyLock<String> = LazyLock::new(|| {
            let path = std::env::current_exe().unwrap_or_default();
            let program = path.file_name().unwrap_or("unknown".as_ref());
            program.to_string_lossy().into_owned()
        });
        Self::new(&HOST, std::process::id(), &PROGRAM)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} (pid {})", self.program, self.host, self.pid)
    }
}

/// Truncates a name, and replaces everything but printable ASCII with `_`.
pub(crate) fn label(name: &str) -> String {
    let printable = |character: char| if character.is_ascii_graphic() { character } else { '_' };
    name.chars().take(MAX_LABEL_CHARS).map(printable).collect()
}

/// Identifies one keeper. Each of the keeper's owner ids contains it.
///
/// It is not secret, because it is too small a part of an owner id to release a lock with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ProcessId(pub(super) [u8; 6]);

impl ProcessId {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // Twelve digits fill the last six of the eight bytes.
        let [_, _, bytes @ ..] = u64::from_str_radix(text, 16).ok()?.to_be_bytes();
        (text.len() == 12).then_some(Self(bytes))
    }
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
