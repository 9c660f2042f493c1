//! The CLI on real etcd, ZooKeeper, PostgreSQL and Kubernetes servers.

use lockkeeper_testkit::{Ensemble, PostgresServer, Process, Relay, SessionStore, Store};
use serde_json::Value;

use crate::console::fixture::{TIMEOUT, lockkeeper, run, text};
use crate::exit;

mod doctor;
mod inspecting;
mod jobs;
mod kubernetes;
mod login;
mod manifests;
mod postgres;
mod running;
mod scripts;

/// A URL on the shared server, whose names no other test uses.
async fn fresh_url(store: SessionStore) -> String {
    match store {
        SessionStore::Consensus(store) => Ensemble::shared(store).await.fresh_url(),
        SessionStore::Postgres => PostgresServer::shared().await.fresh_url(),
    }
}

/// Like [`fresh_url`], through a relay.
async fn relayed_url(store: SessionStore) -> (String, Relay) {
    let server = match store {
        SessionStore::Consensus(store) => Ensemble::shared(store).await.address(0),
        SessionStore::Postgres => PostgresServer::shared().await.address(),
    };
    let url = fresh_url(store).await;
    let relay = Relay::start(server);
    (url.replace(&server.to_string(), &relay.address().to_string()), relay)
}

/// Runs a command line, checks its exit code, and returns all its output.
#[track_caller]
fn assert_exit(code: i32, url: &str, line: &str) -> String {
    let output = run(url, &line.split(' ').collect::<Vec<_>>());
    assert!(
        code != exit::NOT_ACQUIRED || !output.status.success(),
        "two holders: {line}"
    );
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    text(&output.stdout) + &text(&output.stderr)
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no \"{part}\" in:\n{text}");
}

fn show(url: &str, name: &str) -> Value {
    serde_json::from_str(&assert_exit(0, url, &format!("show --json {name}"))).unwrap()
}

/// Starts `run` or `elect` with a command that prints its token, and then runs until its input ends.
fn start(url: &str, line: &str) -> Process {
    let mut command = lockkeeper(url);
    command
        .args(line.split(' '))
        .args(["--", "sh", "-c", "echo started ${LOCKKEEPER_TOKEN:-0}; cat"]);
    command.stderr(std::process::Stdio::piped());
    Process::from_command(command).unwrap()
}

/// Waits until the command has started, and returns the number that it has printed.
async fn wait_for_token(process: &mut Process) -> u64 {
    let printed = process.line_starting_with("started ", TIMEOUT).await;
    printed.unwrap().parse().unwrap()
}

async fn start_holding(url: &str, line: &str) -> Process {
    let mut process = start(url, line);
    wait_for_token(&mut process).await;
    process
}

async fn wait_for_exit_code(mut process: Process) -> Option<i32> {
    process.wait(TIMEOUT).await.unwrap().code()
}

fn etcdctl(ensemble: &Ensemble, line: &str) -> String {
    let output = ensemble.etcdctl().args(line.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout)
}

async fn zookeeper_client(ensemble: &Ensemble) -> zookeeper_client::Client {
    let connector = zookeeper_client::Client::connector().with_session_timeout(TIMEOUT);
    connector.connect(&ensemble.address(0).to_string()).await.unwrap()
}
