//! Turning on TLS.

use std::net::SocketAddr;

use lockkeeper::Keeper;
use lockkeeper_testkit::{
    Certificates, Need, RedisCluster, RedisFeature, RedisServer, free_address, needs, wait_until,
};

use super::application::Application;
use super::operator::{
    Operator, UsersIn, add_admin, append_to_configuration, ask, connect, run, sentinel_url, start_sentinel, try_ask,
    wait_for_info, wait_until_in_sync, with_address,
};
use crate::fixture::LONG_TIMEOUT;
use crate::fixture::maintenance::{Contest, Procedure};
use crate::fixture::remedies::{command, remote};

const TURNING_ON: &str = "Turning on TLS";

/// The settings of the first step that name files.
fn certificate_settings(procedure: &mut Procedure, tls: &Certificates) -> [String; 3] {
    let files = [
        ("tls-cert-file", tls.server.certificate()),
        ("tls-key-file", tls.server.key()),
        ("tls-ca-cert-file", tls.authority.file()),
    ];
    files.map(|(setting, file)| format!("{} \"{}\"", procedure.then(setting), file.display()))
}

#[test(timed, multi_thread)]
async fn behind_a_sentinel() {
    needs!(Need::Tls);
    RedisFeature::PausingWrites.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    let mut operator = Operator::with_sentinels(1, UsersIn::Configuration).await;
    let application = Application::writing_to(operator.master()).await;
    let plain_contest = Contest::start(&operator.url("")).await;
    let mut procedure = Procedure::advised(TURNING_ON, &remote(&operator.url("")), "plain-text").await;

    let files = certificate_settings(&mut procedure, &tls).map(|setting| format!("CONFIG SET {setting}"));
    let port_setting = procedure.then("tls-port");
    let tls_addresses: [SocketAddr; 2] = [free_address(), free_address()];
    for (node, address) in operator.nodes().iter().zip(tls_addresses) {
        let port = format!("CONFIG SET {port_setting} {}", address.port());
        operator.change(node, &[&files[0], &files[1], &files[2], &port]).await;
    }

    // From here on, the plain keepers cannot reconnect, so the master must not crash until they have moved.
    plain_contest.assert_served_in_turn().await;
    let plain_contest = Contest::start(&operator.url("")).await;
    procedure.then("Stop any sentinels");
    operator.sentinels.clear();

    let replication = procedure.then("CONFIG SET tls-replication yes");
    let follow = with_address(procedure.then("REPLICAOF HOST PORT"), tls_addresses[0]);
    run(operator.master(), &[replication]).await;
    operator.save(operator.master()).await;
    operator.change(operator.replica(), &[replication, &follow]).await;
    wait_for_info(operator.replica(), procedure.then("master_link_status:up")).await;

    let mut sentinel = RedisServer::builder().tls(&tls.server, &tls.authority);
    for line in ["port 0", "tls-replication yes"] {
        let (name, value) = procedure.then(line).split_once(' ').unwrap();
        sentinel = sentinel.config(name, value);
    }
    operator
        .sentinels
        .push(start_sentinel(sentinel, tls_addresses[0], 1).await);
    operator.wait_until_sentinels_have_met().await;

    plain_contest.assert_served_in_turn().await;
    procedure.then("Move all clients");
    let url = sentinel_url("", operator.sentinels.iter().map(RedisServer::tls_address));
    let contest = Contest::start(&format!("{}?{}", url.replace("redis+", "rediss+"), tls.parameters())).await;

    let mut stranger = connect(&operator.master().url()).await.unwrap();
    let close_port = procedure.then("CONFIG SET port 0");
    let kill = procedure.then("CLIENT KILL LADDR IP:PORT");
    for node in operator.nodes() {
        let kill = kill.replace("IP:PORT", &node.address().to_string());
        run(node, &[close_port, "CONFIG REWRITE", &kill]).await;
    }

    let theft = command(&format!("DEL {}", Contest::NAME));
    assert!(theft.exec_async(&mut stranger).await.is_err());
    operator.assert_survives_what_comes_next(contest, &application).await;
    assert!(connect(&operator.replica().url()).await.is_err());
}

#[test(timed, multi_thread)]
async fn on_a_cluster() {
    needs!(Need::Tls);
    RedisFeature::PausingWrites.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    // The test kit restarts only a server that it expects to have data.
    let cluster = RedisCluster::start_with(3, true, |node| node.append_only().config("appendonly", "no")).await;
    let nodes: Vec<_> = cluster.nodes().collect();
    for node in &nodes {
        add_admin(node).await;
        run(node, &["CONFIG SET cluster-node-timeout 60000", "CONFIG REWRITE"]).await;
    }
    let keeper = Keeper::connect(&cluster.url()).await.unwrap();
    assert!(keeper.latch("data").try_set_count(3).await.unwrap());
    let shard = cluster.first_master_of(cluster.slot(Contest::NAME).await);

    let mut procedure = Procedure::named(TURNING_ON);
    let files = certificate_settings(&mut procedure, &tls).join("\n");
    procedure.then("Stop all clients");
    keeper.close().await;

    let shutdown = procedure.then("SHUTDOWN SAVE");
    for node in nodes.iter().rev() {
        drop(try_ask::<()>(node, shutdown).await);
        wait_until("the exit", LONG_TIMEOUT, async || !node.is_running()).await;
    }

    let settings = ["port 0", "tls-cluster yes", "tls-replication yes", "tls-port"];
    let settings = settings.map(|setting| procedure.then(setting)).join("\n");
    for node in &nodes {
        append_to_configuration(node, &format!("{files}\n{settings} {}", node.address().port()));
        node.restart();
    }

    let url = format!("{}?{}", cluster.url().replace("redis+", "rediss+"), tls.parameters());
    let contest = Contest::start(&url).await;
    wait_until_in_sync(cluster.replica(shard)).await;
    run(cluster.replica(shard), &["CLUSTER FAILOVER"]).await;
    wait_for_info(cluster.master(shard), "role:slave").await;

    contest.assert_served_in_turn().await;
    let latch = Keeper::connect(&url).await.unwrap().latch("data");
    assert_eq!(latch.count().await.unwrap(), 3);
    assert!(
        ask::<String>(nodes[0], "CLUSTER INFO")
            .await
            .contains("cluster_state:ok")
    );
}
