//! Finds PostgreSQL's programs, and runs them as a user that they accept.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::{env, fs};

use nix::unistd::{Uid, User};
use tempfile::TempDir;

use crate::programs::{search_path, stores_folder};
use crate::watchdog::Watchdog;

/// The user for the servers if the tests run as root, which the servers refuse.
pub(super) static OTHER_USER: LazyLock<Option<User>> = LazyLock::new(|| {
    let nobody = || User::from_name("nobody").ok().flatten().expect("the user nobody");
    Uid::effective().is_root().then(nobody)
});

/// The folder with `initdb` and `postgres`.
pub(super) static PROGRAMS: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    if let Some(folder) = env::var_os("LOCKKEEPER_POSTGRES") {
        return Some(folder.into());
    }

    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut debian: Vec<_> = versions.map(|version| version.path().join("bin")).collect();
    debian.sort_by(|one, other| other.cmp(one));

    let mut folders = search_path().into_iter().chain(debian);
    // `PATH` may have links to only some of the programs.
    let found = folders.find_map(|folder| Some(folder.join("initdb").canonicalize().ok()?.parent()?.to_owned()));
    found.or_else(|| Some(within_reach(stores_folder().join("postgres").canonicalize().ok()?).join("bin")))
});

/// A folder that is removed when this process ends.
static SCRATCH: LazyLock<(TempDir, Watchdog)> = LazyLock::new(|| {
    let folder = server_folder();
    let watchdog = Watchdog::over_folder(folder.path()).expect("a shell");
    (folder, watchdog)
});

/// A new data folder. Copying it is much faster than `initdb`.
static TEMPLATE: LazyLock<PathBuf> = LazyLock::new(|| {
    let data = SCRATCH.0.path().join("template");
    let options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale"];
    run(program("initdb").args(options).arg("--no-sync").arg(&data));
    data
});

/// Returns `folder`, or a copy if the other user cannot enter it.
fn within_reach(folder: PathBuf) -> PathBuf {
    let is_open = |path: &Path| path.metadata().is_ok_and(|found| found.permissions().mode() & 1 == 1);
    if OTHER_USER.is_none() || folder.ancestors().all(is_open) {
        return folder;
    }
    let copy = SCRATCH.0.path().join("programs");
    run(Command::new("cp").arg("-RPp").args([&folder, &copy]));
    copy
}

/// One of PostgreSQL's programs, without the caller's settings for it.
pub(super) fn program(name: &str) -> Command {
    let folder = PROGRAMS.as_ref().expect("PostgreSQL; run .ci/stores to install it");
    let mut command = Command::new(folder.join(name));
    command.env_clear().current_dir("/").stdin(Stdio::null());
    command.env("PATH", "/usr/bin:/bin").env("LC_ALL", "C");
    command.env("LD_LIBRARY_PATH", folder.with_file_name("libraries"));
    if let Some(user) = &*OTHER_USER {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command
}

/// Runs a command to its end, and panics with its output if it fails.
pub(super) fn run(command: &mut Command) {
    let output = command.output();
    let has_succeeded = output.as_ref().is_ok_and(|output| output.status.success());
    assert!(has_succeeded, "{command:?}: {output:?}");
}

/// A temporary folder that belongs to the servers' user.
pub(super) fn server_folder() -> TempDir {
    let folder = TempDir::with_prefix("lockkeeper-postgres-").expect("a temporary folder");
    give_away(folder.path());
    folder
}

pub(super) fn give_away(path: &Path) {
    if let Some(user) = &*OTHER_USER {
        nix::unistd::chown(path, Some(user.uid), Some(user.gid)).expect("root may change the owner");
    }
}

pub(super) fn copy_template(to: &Path) {
    run(Command::new("cp").arg("-Rp").arg(&*TEMPLATE).arg(to));
}
