//! Tests the CLI while a password is rotated: the server has the new password before the password file does.

use lockkeeper_testkit::RedisServer;
use redis::cmd;
use tempfile::NamedTempFile;

use super::fixture::{Background, code, lockkeeper, run, stderr, wait_for};
use crate::exit;

/// A server with the user `job`, and the file with its password.
struct Login {
    server: RedisServer,
    file: NamedTempFile,
}

impl Login {
    /// `rules` are the user's permissions, in the syntax of Redis's ACL.
    fn new(rules: &str) -> Self {
        let server = RedisServer::builder()
            .user("job", &format!("on >first {rules}"))
            .start();
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "first").unwrap();
        Self { server, file }
    }

    fn options(&self) -> [String; 2] {
        [
            format!("--url=redis://job@{}", self.server.address()),
            format!("--password-file={}", self.file.path().display()),
        ]
    }

    fn start(&self, subcommand: &str) -> Background {
        let [url, file] = self.options();
        Background::start_as(&self.server, subcommand, &[&url, &file], &["job"])
    }

    /// Changes the password, and closes the user's connections so that the CLI must log in again.
    async fn change_on_the_server(&self) {
        let change = ["SETUSER", "job", "resetpass", ">second"];
        self.server.query::<()>(cmd("ACL").arg(&change)).await;
        self.server
            .query::<u64>(cmd("CLIENT").arg(&["KILL", "USER", "job"]))
            .await;
    }

    fn change_in_the_file(&self) {
        std::fs::write(self.file.path(), "second").unwrap();
    }
}

#[track_caller]
fn wait_for_retries(program: &Background) {
    wait_for("the refusal", || program.errors().contains("password"));
    wait_for("a retry", || program.errors().contains("password; retrying"));
}

#[test(wire = ["run", "elect"])]
async fn a_waiter_retries_until_the_file_has_the_new_password(subcommand: &str) {
    let login = Login::new("~* &* +@all");
    let holder = Background::start_as(&login.server, subcommand, &[], &["job"]).wait_for_start();
    let waiter = login.start(subcommand);
    wait_for("the wait", || waiter.errors().contains("waiting for"));

    login.change_on_the_server().await;
    wait_for_retries(&waiter);

    login.change_in_the_file();
    holder.signal(nix::sys::signal::Signal::SIGTERM);
    waiter.wait_for_start();
}

#[test(stores)]
async fn a_former_leader_retries_too() {
    let login = Login::new("~* &* +@all");
    let leader = login.start("elect").wait_for_start();

    login.change_on_the_server().await;
    leader.finish_command();

    wait_for_retries(&leader);
    assert!(leader.errors().ends_with("retrying\n"), "{}", leader.errors());
}

#[test(stores = ["run", "elect"])]
fn a_wrong_password_at_the_start_and_a_missing_permission_are_errors(subcommand: &str) {
    let login = Login::new("~other:* &* +@all");
    let [url, file] = login.options();
    let words = [subcommand, &url, &file, "job", "--", "true"];

    // The password is right, but the user may not access the name.
    assert_eq!(code(&run(&login.server, &words)), exit::FAILURE);

    // Now the password is wrong, because only the file has the new one.
    login.change_in_the_file();
    assert_eq!(code(&run(&login.server, &words)), exit::FAILURE);
}

#[test(wire = ["first \n", " first", "first\t\r\n", "first\u{a0}"])]
fn a_space_around_the_password_is_pointed_out(text: &str) {
    let login = Login::new("~* +@all");
    let [url, file] = login.options();
    std::fs::write(login.file.path(), text).unwrap();

    let printed = stderr(&run(&login.server, &["show", &url, &file, "job"]));

    assert!(
        printed.contains("with a space") && !printed.contains("first"),
        "{printed}"
    );
}

#[test(wire)]
fn the_variable_may_end_with_a_newline() {
    let login = Login::new("~* +@all");
    let [url, _] = login.options();

    let mut command = lockkeeper(&login.server);
    let output = command
        .env("LOCKKEEPER_PASSWORD", "first\r\n")
        .args(["show", &url, "job"])
        .output()
        .unwrap();
    assert_eq!(code(&output), 0, "{output:?}");
}
