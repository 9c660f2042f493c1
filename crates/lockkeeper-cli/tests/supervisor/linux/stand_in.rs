//! A stand-in for `lockkeeper run`: the real supervisor under a hold that lives in this process.
//!
//! Usage: `SUBCOMMAND FOLDER LEASE_MS MARGIN_MS (renewed|fixed) COMMAND...`.
//!
//! A test controls the stand-in by creating files in the folder:
//!
//! - `busy` prevents the acquisition for as long as it exists.
//! - `lose` makes the lock lost.
//! - `elect` selects the rules of that subcommand.
//! - `just-renewed` makes each query find a whole lease left, even after the process was stopped.
//! - `pause` contains the milliseconds to wait after the command exits.
//!
//! The stand-in reports by creating files too:
//!
//! - `waiting` appears once it has found the lock busy.
//! - `pausing` appears when the pause begins.
//! - `asked-to-end` appears if the supervisor has recorded a request to stop.

use lockkeeper_cli::exit::Exit;
use lockkeeper_cli::supervisor::{
    HeldName, Hold, HoldEnvironment, HoldStatus, Mode, Moment, Supervisor, Waited, Waker,
};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) const SUBCOMMAND: &str = "__stand_in";
pub(crate) const TOKEN: u64 = 1_790_000_000_000_001;
pub(crate) const OWNER: &str = "6a1f:77";
const TICK: Duration = Duration::from_millis(5);

struct SimulatedHold {
    status: Mutex<HoldStatus>,
    lease: Duration,
    margin: Duration,
    is_just_renewed: bool,
}

/// The supervisor's view of the hold, which the background thread renews.
struct Shared(Arc<SimulatedHold>);

impl Hold for Shared {
    fn status(&self) -> HoldStatus {
        if self.0.is_just_renewed {
            granted(Moment::now(), self.0.lease, self.0.margin)
        } else {
            self.0.stored_status()
        }
    }
}

impl SimulatedHold {
    /// A hold that is granted now.
    fn new(lease: Duration, margin: Duration, is_just_renewed: bool) -> Self {
        Self {
            status: Mutex::new(granted(Moment::now(), lease, margin)),
            lease,
            margin,
            is_just_renewed,
        }
    }

    fn stored_status(&self) -> HoldStatus {
        *self.status.lock().expect("no panic")
    }

    /// Extends the deadline unless it has passed. Reads the clock once, because the program may be stopped at any
    /// point.
    fn renew(&self) {
        let mut status = self.status.lock().expect("no panic");
        let now = Moment::now();
        if matches!(*status, HoldStatus::Held { stop_at, .. } if now < stop_at) {
            *status = granted(now, self.lease, self.margin);
        }
    }

    fn lose(&self) {
        *self.status.lock().expect("no panic") = HoldStatus::Lost {
            kill_at: Moment::now().after(self.margin),
        };
    }
}

/// The status of a hold that was granted or renewed at `now`.
fn granted(now: Moment, lease: Duration, margin: Duration) -> HoldStatus {
    let stop_at = now.after(lease);
    HoldStatus::Held {
        stop_at,
        kill_at: stop_at.after(margin),
    }
}

pub(crate) fn main(words: &[OsString]) -> Exit {
    let [folder, lease, margin, renewal, command @ ..] = words else {
        return Exit::Usage;
    };

    let milliseconds = |word: &OsString| Duration::from_millis(word.to_str().expect("text").parse().expect("number"));
    let folder = PathBuf::from(folder);
    let renewed = renewal == "renewed";
    let mode = if folder.join("elect").exists() {
        Mode::Elect
    } else {
        Mode::Run
    };

    let mut supervisor = Supervisor::prepare(mode).expect("prepared");

    let (promise, outcome) = supervisor.promise();
    let lease = milliseconds(lease);
    let margin = milliseconds(margin);
    let waker = supervisor.waker();
    let pause = std::fs::read_to_string(folder.join("pause"))
        .ok()
        .map(|text| milliseconds(&text.into()));
    let pausing = folder.join("pausing");
    let asked_to_end = folder.join("asked-to-end");

    // This thread plays the keeper. It acquires the lock, passes the hold to the supervisor, and renews it.
    thread::spawn(move || {
        wait_while_busy(&folder);
        let is_just_renewed = folder.join("just-renewed").exists();
        let hold = Arc::new(SimulatedHold::new(lease, margin, is_just_renewed));
        if promise.fulfil(Arc::clone(&hold)).is_ok() {
            renew_until_lost(&hold, &folder, renewed, &waker);
        }
    });

    let hold = match supervisor.wait_for(&outcome).expect("waited") {
        Waited::Done(hold) => Shared(hold),
        Waited::Interrupted(signal) => return Exit::Signalled(signal),
        Waited::Gone => return Exit::Failure,
    };

    let environment = environment(Moment::now().after(hold.0.lease));
    let ended = supervisor
        .run(command, &environment.variables(), &hold)
        .expect("supervised");
    if ended.asked_to_end {
        std::fs::write(asked_to_end, "").expect("written");
    }

    let Some(pause) = pause else {
        return ended.exit();
    };
    std::fs::write(pausing, "\n").expect("written");
    match supervisor.pause_until(Moment::now().after(pause)).expect("paused") {
        Waited::Done(()) => ended.exit(),
        Waited::Interrupted(signal) => Exit::Signalled(signal),
        Waited::Gone => Exit::Lost,
    }
}

/// The description of the hold that the command gets in its environment.
fn environment(deadline: Moment) -> HoldEnvironment {
    HoldEnvironment {
        try_number: None,
        due: None,
        names: vec![HeldName {
            name: "jobs:nightly".into(),
            token: Some(TOKEN),
            owner: OWNER.into(),
        }],
        deadline,
    }
}

fn wait_while_busy(folder: &Path) {
    while folder.join("busy").exists() {
        std::fs::write(folder.join("waiting"), "").expect("written");
        thread::sleep(TICK);
    }
}

fn renew_until_lost(hold: &SimulatedHold, folder: &Path, renewed: bool, waker: &Waker) {
    while !folder.join("lose").exists() {
        if renewed {
            hold.renew();
        }
        thread::sleep(TICK);
    }
    hold.lose();
    waker.wake();
}
