//! Planned failovers, by hand and by sentinels, and the replacement of sentinels.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisFeature, RedisServer, ReplicatedGroup, wait_until};

use super::application::Application;
use super::operator::{
    Operator, UsersIn, ask, info, run, sentinel_url, start_sentinel, try_ask, wait_until_in_sync, with_address,
};
use crate::fixture::maintenance::{Contest, Procedure};
use crate::fixture::{LONG_TIMEOUT, SOON};

const DEMOTING: &str = "Demoting a master by hand";

/// Does the first two steps of a demotion, and returns the others.
async fn pause_master(operator: &Operator) -> Procedure {
    let mut procedure = Procedure::named(DEMOTING);
    wait_until_in_sync(operator.replica()).await;

    run(operator.master(), &[procedure.then("CLIENT PAUSE 10000 WRITE")]).await;

    let offset = procedure.then("master_repl_offset");
    let has_caught_up = async || info(operator.replica(), offset).await == info(operator.master(), offset).await;
    wait_until("the replica's offset", SOON, has_caught_up).await;
    procedure
}

async fn demote(operator: &Operator, procedure: &mut Procedure, new_master: SocketAddr) {
    let follow = with_address(procedure.then("REPLICAOF HOST PORT"), new_master);
    run(operator.master(), &[&follow]).await;

    procedure.then("save");
    operator.save(operator.master()).await;
}

/// The last step of a demotion.
fn disconnecting(demotion: &mut Procedure) -> Vec<&'static str> {
    let commands = ["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub", "CLIENT UNPAUSE"];
    commands.map(|command| demotion.then(command)).to_vec()
}

async fn named_port(sentinel: &RedisServer) -> u16 {
    let question = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {MASTER_NAME}");
    ask::<(String, u16)>(sentinel, &question).await.1
}

/// Lets a sentinel fail over, and returns the new master's port. Returns `None` if the sentinel refuses or gives up.
async fn try_failover(sentinel: &RedisServer, command: &str) -> Option<u16> {
    let old_port = named_port(sentinel).await;
    try_ask::<()>(sentinel, command).await.ok()?;

    wait_until("the end of the failover", SOON, async || {
        let master: BTreeMap<String, String> = ask(sentinel, &format!("SENTINEL MASTER {MASTER_NAME}")).await;
        match named_port(sentinel).await {
            port if port != old_port => Ok(Some(port)),
            _ if master["flags"].contains("failover_in_progress") => Err(master),
            _ => Ok(None),
        }
    })
    .await
}

pub(super) async fn fail_over_by_sentinels(operator: &Operator) {
    let mut procedure = Procedure::named("A planned Sentinel failover");
    procedure.then("Pause the master");
    let failover = procedure.then("SENTINEL FAILOVER NAME").replace("NAME", MASTER_NAME);
    let unpause = procedure.then("CLIENT UNPAUSE");

    // A sentinel refuses until it has reconnected to a restarted replica.
    let attempt = async || {
        let demotion = pause_master(operator).await;
        let Some(port) = try_failover(&operator.sentinels[0], &failover).await else {
            run(operator.master(), &[unpause]).await;
            return Err("no failover");
        };
        Ok((demotion, port))
    };
    let (mut demotion, port) = wait_until("a failover", LONG_TIMEOUT, attempt).await;

    procedure.then("Wait until all sentinels name the new master");
    for sentinel in &operator.sentinels {
        wait_until("the new master", SOON, async || named_port(sentinel).await == port).await;
    }

    // With TLS, that port is not the replica's first one.
    demote(
        operator,
        &mut procedure,
        SocketAddr::new(operator.replica().address().ip(), port),
    )
    .await;
    run(operator.master(), &disconnecting(&mut demotion)).await;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Script {
    AsInTheGuide,
    ForgettingSubscribers,
}

#[test(timed = [Script::AsInTheGuide, Script::ForgettingSubscribers], multi_thread)]
async fn demoting_a_master_by_hand(script: Script) {
    RedisFeature::PausingWrites.require();
    let operator = Operator::start(Operator::durable_nodes(), UsersIn::Configuration).await;
    let address = Proxy::start(operator.master().address());
    let contest = Contest::start(&address.url()).await;
    let application = Application::writing_to(operator.master()).await;

    let mut procedure = pause_master(&operator).await;
    run(operator.replica(), &[procedure.then("REPLICAOF NO ONE")]).await;
    procedure.then("save");
    operator.save(operator.replica()).await;

    demote(&operator, &mut procedure, operator.replica().address()).await;
    address.set_upstream(operator.replica().address());

    let mut commands = disconnecting(&mut procedure);
    if script == Script::ForgettingSubscribers {
        commands.retain(|command| !command.ends_with("pubsub"));
    }
    run(operator.master(), &commands).await;

    // A master hands the lock only to its own subscribers.
    let has_subscriber = async || !operator.replica().pubsub_channels().await.is_empty();
    wait_until("the waiter's subscription on the new master", SOON, has_subscriber).await;
    operator.assert_replica_has_taken_over(contest, &application).await;
}

#[test(timed, multi_thread)]
async fn a_planned_sentinel_failover() {
    RedisFeature::PausingWrites.require();
    let operator = Operator::with_sentinels(3, UsersIn::Configuration).await;
    let contest = Contest::start(&operator.url("")).await;
    let application = Application::writing_to(operator.master()).await;

    fail_over_by_sentinels(&operator).await;

    // The waiter is served before any restart could help it.
    contest.assert_served_in_turn().await;
    let contest = Contest::start(&operator.url("")).await;
    operator.assert_replica_has_taken_over(contest, &application).await;
}

/// Each proxy stands for a host name that follows its sentinel.
#[test(timed, multi_thread)]
async fn replacing_a_majority_of_the_sentinels() {
    RedisFeature::PausingWrites.require();
    let mut operator = Operator::with_sentinels(3, UsersIn::Configuration).await;
    let addresses = operator.sentinels.iter().map(RedisServer::address);
    let names: Vec<_> = addresses.map(Proxy::start).collect();
    let contest = Contest::start(&sentinel_url("", names.iter().map(Proxy::address))).await;
    let application = Application::writing_to(operator.master()).await;

    for name in &names[..2] {
        let mut procedure = Procedure::named("Replacing sentinels or members");
        procedure.then("Add the new server");
        let new = start_sentinel(RedisServer::builder(), operator.master().address(), 2).await;
        let new_address = new.address();
        operator.sentinels.push(new);
        operator.wait_until_sentinels_have_met().await;

        procedure.then("Point the old server's host name at the new one");
        name.set_upstream(new_address);

        procedure.then("Stop the old server");
        operator.sentinels.remove(0).kill();

        // The pause between the sentinels matters only if the master fails meanwhile.
        let reset = procedure.then("SENTINEL RESET NAME").replace("NAME", MASTER_NAME);
        for sentinel in &operator.sentinels {
            run(sentinel, &[&reset]).await;
        }
        operator.wait_until_sentinels_have_met().await;
    }

    operator.assert_survives_what_comes_next(contest, &application).await;
}

/// The keeper has not followed the promotion, and finds the old master demoted before the address moves.
#[test(timed, multi_thread)]
async fn the_old_one_of_two_masters_is_demoted() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        panic!("one replica")
    };
    let address = Proxy::start(old.address());
    let contest = Contest::start(&address.url()).await;
    let send = async |node: &RedisServer, line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        node.query::<redis::Value>(redis::Cmd::new().arg(words)).await;
    };
    send(new, "REPLICAOF NO ONE").await;

    let mut procedure = Procedure::named("Demoting one of two masters");
    let sign = procedure.then("MASTER MODE enabled");
    let log = |node: &RedisServer| std::fs::read_to_string(node.folder().join("server.log")).unwrap();
    assert!(log(new).contains(sign) && !log(old).contains(sign));
    send(old, &with_address(procedure.then("REPLICAOF HOST PORT"), new.address())).await;
    for command in ["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"] {
        send(old, procedure.then(command)).await;
    }
    procedure.then("Point the clients' address");
    address.set_upstream(new.address());

    contest.assert_served_in_turn().await;
}
