//! A stall of `run` or `elect` around the deadline does not move the command's SIGKILL.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use lockkeeper_cli::supervisor::Moment;
use lockkeeper_testkit::RedisServer;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::fixture::{Program, lockkeeper, wait_for};
use crate::exit;

const SUBCOMMANDS: [&str; 2] = ["run", "elect"];

/// The margin of the default lease. This long after the deadline, the next holder may start.
const MARGIN: Duration = Duration::from_secs(1);

/// Ignores SIGTERM, and keeps logging the seconds since boot.
const WORK: &str = "trap '' TERM; echo $LOCKKEEPER_DEADLINE $PPID $$ >started; \
                    while read now _ </proc/uptime; do echo $now >>worked; sleep 0.02; done";

/// A command under a hold that `--max-hold` ends soon. A fixed lease with the same margin would take ten seconds.
struct ShortHold {
    program: Program,
    server: RedisServer,
    deadline: Moment,
    supervisor: Pid,
    guardian: Pid,
    command: Pid,
}

impl ShortHold {
    fn start(subcommand: &str) -> Self {
        let server = RedisServer::start();
        let child = lockkeeper(&server)
            .current_dir(server.folder())
            .arg(subcommand)
            .args((subcommand == "elect").then_some("--once"))
            .args(["--max-hold", "2s", "--shell", "job", "--", WORK])
            .stderr(std::process::Stdio::null())
            .spawn();
        let program = Program(child.unwrap());

        let read = |name| fs::read_to_string(server.folder().join(name)).unwrap_or_default();
        wait_for("the command's start", || !read("worked").is_empty());
        let started = read("started");
        let words: Vec<_> = started.split_whitespace().collect();

        Self {
            deadline: Moment::since_boot(Duration::from_millis(words[0].parse().unwrap())),
            supervisor: Pid::from_raw(program.0.id().cast_signed()),
            guardian: Pid::from_raw(words[1].parse().unwrap()),
            command: Pid::from_raw(words[2].parse().unwrap()),
            program,
            server,
        }
    }

    /// Suspends the processes, and resumes the supervisor at `end`.
    fn stall(&self, processes: &[Pid], end: Moment) {
        for process in processes {
            assert_in_time!(kill(*process, Signal::SIGSTOP).is_ok(), "the hold has already ended");
        }
        sleep(Moment::now().until(end));
        kill(self.supervisor, Signal::SIGCONT).unwrap();
    }

    /// Asserts that the command gets time to stop, but does not work after the margin.
    fn assert_killed_within_the_margin(mut self) {
        wait_for("the CLI's exit", || self.program.0.try_wait().unwrap().is_some());
        assert_eq!(self.program.0.wait().unwrap().code(), Some(exit::LOST));
        let grace = self.deadline.until(Moment::now());
        assert_in_time!(grace >= MARGIN / 2, "killed only {grace:?} after the deadline");

        let worked = fs::read_to_string(self.server.folder().join("worked")).unwrap();
        let last_work = Duration::from_secs_f64(worked.lines().last().unwrap().parse().unwrap());
        let overrun = self.deadline.until(Moment::since_boot(last_work));
        assert_in_time!(overrun < MARGIN, "still working {overrun:?} after the deadline");
    }
}

#[test(timed = SUBCOMMANDS)]
fn a_stall_that_ends_before_the_deadline_keeps_the_grace_period(subcommand: &str) {
    let hold = ShortHold::start(subcommand);
    hold.stall(&[hold.supervisor], Moment::now().after(Duration::from_secs(1)));
    hold.assert_killed_within_the_margin();
}

#[test(timed = SUBCOMMANDS)]
fn a_stall_that_ends_inside_the_margin_does_not_postpone_the_kill(subcommand: &str) {
    let hold = ShortHold::start(subcommand);
    hold.stall(&[hold.supervisor], hold.deadline.after(MARGIN * 2 / 5));
    hold.assert_killed_within_the_margin();
}

/// The guardian stalls too, as in a frozen container, so the command is still alive after the margin.
#[test(timed = SUBCOMMANDS)]
fn a_stall_that_ends_after_the_margin_leaves_no_grace_period(subcommand: &str) {
    let hold = ShortHold::start(subcommand);
    let all = [hold.supervisor, hold.guardian, hold.command];
    hold.stall(&all, hold.deadline.after(MARGIN * 6 / 5));
    hold.assert_killed_within_the_margin();
}
