//! The scripts of the README's "A lock for several steps", taken from that page.

use std::fs;

use lockkeeper_testkit::RedisServer;

use super::fixture::{Background, assert_busy, assert_ran, run, show, side_by_side, try_run, wait_for_subscriber};
use super::script::{FAILED, Mishap, Script, Workspace, blocks_after, replaced};
use crate::exit;

const NAME: &str = "lock:deploy";
const NOTE: &str = "https://ci.example/42";
const HOLD_FILE: &str = "the hold";
const STOPPED: i32 = 143;

/// The section's blocks, in their order. All but the first are the jobs of one pipeline.
#[derive(Clone, Copy)]
enum Block {
    OneScript,
    Acquire,
    Migrate,
    Deploy,
    CleanUp,
}

impl Block {
    fn text(self) -> &'static str {
        blocks_after(include_str!("../../../README.md"), "## A lock for several steps")[self as usize]
    }
}

fn workspace(server: &RedisServer) -> Workspace {
    Workspace::new(&["migrate", "deploy", "pause"])
        .with_variable("LOCKKEEPER_URL", server.url())
        .with_variable("PIPELINE_URL", NOTE)
        .with_variable("hold", HOLD_FILE)
}

/// A workspace whose first job has acquired the lock.
fn locked_workspace(server: &RedisServer) -> Workspace {
    let workspace = workspace(server);
    assert_eq!(workspace.run(Block::Acquire.text()), 0);
    workspace
}

fn each_mishap_at<T: Copy + Send>(steps: [T; 2], test: impl Fn(T, Mishap) + Sync) {
    let cases = steps.map(|step| Mishap::ALL.map(|mishap| (step, mishap)));
    side_by_side(cases.into_iter().flatten(), |(step, mishap)| test(step, mishap));
}

#[track_caller]
fn assert_held(server: &RedisServer) -> String {
    assert_busy(&try_run(server, &[], &[NAME]))
}

#[track_caller]
fn assert_free(server: &RedisServer) {
    assert_eq!(show(server, NAME)["state"], "free");
}

#[track_caller]
fn assert_cleans_up(server: &RedisServer, workspace: &Workspace) {
    assert_eq!(workspace.run(Block::CleanUp.text()), 0);
    assert_free(server);
    assert!(!workspace.file(HOLD_FILE).exists());
}

/// A stopped step gets the signal, and both the script and the lock last until that step has ended.
fn assert_ends_with_step(server: &RedisServer, workspace: &Workspace, mut script: Script<'_>, step: &str, by: Mishap) {
    workspace.wait_for_start(step);
    script.suffer(by, step);

    if by == Mishap::StepFails {
        assert_eq!(script.wait_for_exit_code(), FAILED);
        return;
    }
    workspace.wait_for_sigterm(step);
    assert_held(server);
    assert!(script.is_running(), "{by:?} during {step}");

    workspace.finish(step);
    assert_eq!(script.wait_for_exit_code(), STOPPED, "{by:?} during {step}");
}

#[test(wire)]
fn two_scripts_in_one_folder_run_one_after_the_other() {
    let server = RedisServer::start();
    let workspace = workspace(&server);
    let first = workspace.start(Block::OneScript.text());
    workspace.wait_for_start("migrate");
    let second = workspace.start(Block::OneScript.text());
    wait_for_subscriber(&server);

    for step in ["migrate", "deploy"] {
        workspace.wait_for_start(step);
        assert_held(&server);
        workspace.finish(step);
    }

    assert_eq!([first, second].map(Script::wait_for_exit_code), [0, 0]);
    assert_free(&server);
}

/// A shell handles SIGINT only once its step has ended, so nothing shows when the signal has arrived.
#[test(timed = ["sh", "bash"])]
fn one_script_starts_no_step_after_sigint(shell: &'static str) {
    let server = RedisServer::start();
    let workspace = workspace(&server);
    workspace.finish("deploy");
    let script = workspace.start(&replaced(Block::OneScript.text(), " sh -c", &format!(" {shell} -c")));
    workspace.wait_for_start("migrate");

    script.interrupt();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_held(&server);
    workspace.finish("migrate");

    assert_eq!(script.wait_for_exit_code(), 130);
    assert!(!workspace.has_started("deploy"));
    assert_free(&server);
}

#[test(wire)]
fn one_script_keeps_its_lock_until_a_stopped_or_failed_step_has_ended() {
    each_mishap_at(["migrate", "deploy"], |step, mishap| {
        let server = RedisServer::start();
        let workspace = workspace(&server);
        if step == "deploy" {
            workspace.finish("migrate");
        }

        let script = workspace.start(Block::OneScript.text());
        assert_ends_with_step(&server, &workspace, script, step, mishap);

        assert_eq!(workspace.has_started("deploy"), step == "deploy");
        assert_free(&server);
    });
}

#[test(wire)]
fn a_script_or_job_that_is_stopped_while_it_waits_takes_no_lock() {
    let cases = [Block::OneScript, Block::Acquire].map(|block| Mishap::SIGNALS.map(|signal| (block, signal)));
    side_by_side(cases.into_iter().flatten(), |(block, signal)| {
        let server = RedisServer::start();
        let holder = Background::start(&server, &[], NAME).wait_for_start();
        let workspace = workspace(&server);
        let script = workspace.start(block.text());
        wait_for_subscriber(&server);

        script.suffer(signal, "the wait");

        assert_eq!(script.wait_for_exit_code(), STOPPED);
        assert_eq!(workspace.run(Block::CleanUp.text()), 0);
        assert_held(&server);

        // A waiter that had survived would be served before this one.
        holder.assert_finishes();
        assert_ran(&run(&server, &["run", "--wait", "20s", NAME, "--", "true"]));
        assert!(!workspace.has_started("migrate"));
    });
}

#[test(wire)]
fn the_jobs_share_one_lock_and_all_exit_with_0() {
    let server = RedisServer::start();
    let workspace = locked_workspace(&server);

    for (job, step) in [(Block::Migrate, "migrate"), (Block::Deploy, "deploy")] {
        assert!(assert_held(&server).contains(NOTE));
        let script = workspace.start(job.text());
        workspace.wait_for_start(step);
        assert_held(&server);
        workspace.finish(step);
        assert_eq!(script.wait_for_exit_code(), 0);
    }

    assert_cleans_up(&server, &workspace);
    // The job may be retried.
    assert_cleans_up(&server, &workspace);
}

#[test(wire)]
fn the_last_job_frees_the_lock_after_a_stopped_or_failed_job() {
    let jobs = [(Block::Migrate, "migrate"), (Block::Deploy, "deploy")];
    each_mishap_at(jobs, |(job, step), mishap| {
        let server = RedisServer::start();
        let workspace = locked_workspace(&server);

        let script = workspace.start(job.text());
        assert_ends_with_step(&server, &workspace, script, step, mishap);

        assert_cleans_up(&server, &workspace);
    });
}

#[test(wire)]
fn a_stopped_or_failed_extend_or_release_keeps_the_text_and_starts_no_work() {
    each_mishap_at([Block::Migrate, Block::CleanUp], |job, mishap| {
        let server = RedisServer::start();
        let workspace = locked_workspace(&server);
        let script = workspace.start(&replaced(job.text(), "lockkeeper ", "./pause lockkeeper "));
        workspace.wait_for_start("pause");

        script.suffer(mishap, "pause");

        assert_ne!(script.wait_for_exit_code(), 0);
        assert!(!workspace.has_started("migrate"));
        assert_held(&server);
        assert_cleans_up(&server, &workspace);
    });
}

#[test(wire)]
fn a_job_starts_no_work_after_sigint_during_its_extend() {
    let server = RedisServer::start();
    let workspace = locked_workspace(&server);
    workspace.finish("migrate");
    let script = workspace.start(&replaced(Block::Migrate.text(), "lockkeeper ", "./pause lockkeeper "));
    workspace.wait_for_start("pause");

    script.interrupt();
    workspace.finish("pause");

    assert_eq!(script.wait_for_exit_code(), 130);
    assert!(!workspace.has_started("migrate"));
    assert_cleans_up(&server, &workspace);
}

#[test(wire)]
fn the_last_job_keeps_the_text_while_the_server_is_down() {
    let server = RedisServer::builder().append_only().start();
    let workspace = locked_workspace(&server);
    server.stop();

    assert_eq!(workspace.run(Block::CleanUp.text()), exit::UNREACHABLE);

    server.restart();
    assert_eq!(show(&server, NAME)["holders"][0]["note"], NOTE);
    assert_cleans_up(&server, &workspace);
}

#[test(wire)]
fn no_job_works_or_frees_the_successor_once_the_hold_has_ended() {
    let server = RedisServer::start();
    let workspace = locked_workspace(&server);
    assert_ran(&run(&server, &["unlock", "--force", NAME]));
    let _successor = locked_workspace(&server);

    assert_eq!(workspace.run(Block::Migrate.text()), exit::LOST);
    assert_eq!(workspace.run(Block::Deploy.text()), exit::LOST);
    assert_eq!(workspace.run(Block::CleanUp.text()), 0);

    assert!(!workspace.has_started("migrate") && !workspace.has_started("deploy"));
    assert_held(&server);
}

#[test(wire)]
fn the_last_job_succeeds_after_a_failed_acquire() {
    let server = RedisServer::start();
    let workspace = workspace(&server).with_variable("PIPELINE_URL", "too long ".repeat(1_000));

    assert_eq!(workspace.run(Block::Acquire.text()), exit::USAGE);

    assert_eq!(fs::read(workspace.file(HOLD_FILE)).unwrap(), b"");
    assert_cleans_up(&server, &workspace);
}
