//! Turning on the append-only file.

use lockkeeper_testkit::{RedisFeature, RedisServer};

use super::access::{CLOSING, close_to_strangers};
use super::application::Application;
use super::operator::{Operator, UsersIn, add_admin, ask, run, wait_for_info};
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::finding;

const TURNING_ON: &str = "Turning on the append-only file";

/// The steps after the one about the user `default`, in the order of the guide.
const STEPS: [&str; 7] = [
    "CONFIG SET appendonly yes",
    "aof_rewrite_in_progress:0",
    "aof_rewrite_scheduled:0",
    "aof_last_bgrewrite_status:ok",
    "CONFIG SET appendfsync always",
    "CONFIG SET no-appendfsync-on-rewrite no",
    "Save",
];

async fn follow(node: &RedisServer, steps: &[&str]) {
    let mut procedure = Procedure::named(TURNING_ON);
    for step in steps {
        match procedure.then(step) {
            "Save" => run(node, &["CONFIG REWRITE"]).await,
            command if command.starts_with("CONFIG") => run(node, &[command]).await,
            state => wait_for_info(node, state).await,
        }
    }
}

#[test(timed, multi_thread)]
async fn with_a_default_user_that_lacks_rights() {
    RedisFeature::PausingWrites.require();
    let nodes = Operator::durable_nodes().config("appendonly", "no");
    let mut operator = Operator::start(nodes.config("appendfsync", "everysec"), UsersIn::Configuration).await;
    operator.add_sentinels(1).await;
    operator.change_every_node(&["ACL SETUSER default -@write +set"]).await;
    let application = Application::writing_to(operator.master()).await;
    let url = operator.url("admin:hunter2@");

    let mut procedure = Procedure::advised(TURNING_ON, &url, "no-persistence").await;
    procedure.then("If the user `default` lacks");
    let contest = close_to_strangers(&operator, Procedure::named(CLOSING)).await;
    for node in operator.nodes() {
        follow(node, &STEPS).await;
    }

    operator.assert_survives_what_comes_next(contest, &application).await;
    assert_eq!(finding(&url, "no-persistence").await, None);
}

#[test(stores, multi_thread)]
async fn a_crash_after_any_step_keeps_the_snapshot() {
    for done in 1..=STEPS.len() {
        // The test kit restarts only a server that it expects to have data.
        let server = RedisServer::builder().append_only().config("appendonly", "no");
        let server = server.config("aof-use-rdb-preamble", "yes").start();
        add_admin(&server).await;
        let slow_rewrites = "CONFIG SET rdb-key-save-delay 4000";
        run(&server, &["DEBUG POPULATE 50", "SAVE", "CONFIG REWRITE", slow_rewrites]).await;

        follow(&server, &STEPS[..done]).await;
        server.restart();

        assert_eq!(ask::<u32>(&server, "DBSIZE").await, 50, "{}", STEPS[done - 1]);
    }
}
