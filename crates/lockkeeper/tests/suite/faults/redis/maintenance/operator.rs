//! An operator of a master with one replica. The operator uses the servers' Unix sockets, which no procedure closes.

use std::fmt::Debug;
use std::fs;
use std::net::SocketAddr;

use lockkeeper_testkit::replicated::{GroupBuilder, MASTER_NAME};
use lockkeeper_testkit::{RedisServer, ReplicatedGroup, ServerBuilder, acl_rules, wait_until};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, FromRedisValue, RedisResult, Value, cmd};

use super::application::Application;
use super::failover::fail_over_by_sentinels;
use crate::fixture::LONG_TIMEOUT;
use crate::fixture::maintenance::Contest;
use crate::fixture::remedies::command;

pub(super) const PASSWORD: &str = "hunter2";

/// Where a node saves its users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UsersIn {
    Configuration,
    AclFile,
}

pub(super) struct Operator {
    group: ReplicatedGroup,
    pub(super) sentinels: Vec<RedisServer>,
    users_in: UsersIn,
}

impl Operator {
    /// Nodes that sync every write, so that a crash by itself loses nothing.
    pub(super) fn durable_nodes() -> GroupBuilder {
        let nodes = ReplicatedGroup::builder().replicas(1).sentinels(0);
        nodes.append_only().config("appendfsync", "always")
    }

    /// Starts the nodes, without sentinels.
    pub(super) async fn start(nodes: GroupBuilder, users_in: UsersIn) -> Self {
        let operator = Self {
            group: nodes.start().await,
            sentinels: Vec::new(),
            users_in,
        };

        for node in operator.nodes() {
            if users_in == UsersIn::AclFile {
                let file = node.folder().join("users.acl");
                fs::write(&file, "").unwrap();
                append_to_configuration(node, &format!("aclfile \"{}\"", file.display()));
                node.restart();
            }
            add_admin(node).await;
            operator.save(node).await;
        }
        operator
    }

    /// Starts durable nodes, and `count` sentinels.
    pub(super) async fn with_sentinels(count: usize, users_in: UsersIn) -> Self {
        let mut operator = Self::start(Self::durable_nodes(), users_in).await;
        operator.add_sentinels(count).await;
        operator
    }

    pub(super) async fn add_sentinels(&mut self, count: usize) {
        for _ in 0..count {
            let sentinel = start_sentinel(RedisServer::builder(), self.master().address(), count / 2 + 1);
            self.sentinels.push(sentinel.await);
        }
        self.wait_until_sentinels_have_met().await;
    }

    pub(super) async fn wait_until_sentinels_have_met(&self) {
        let is_informed = async |sentinel| {
            let peers: Vec<Value> = ask(sentinel, &format!("SENTINEL SENTINELS {MASTER_NAME}")).await;
            let replicas: Vec<Value> = ask(sentinel, &format!("SENTINEL REPLICAS {MASTER_NAME}")).await;
            peers.len() + 1 == self.sentinels.len() && !replicas.is_empty()
        };
        for sentinel in &self.sentinels {
            wait_until("an informed sentinel", LONG_TIMEOUT, async || {
                is_informed(sentinel).await
            })
            .await;
        }
    }

    pub(super) fn nodes(&self) -> &[RedisServer] {
        self.group.nodes()
    }

    /// The node that began as the master.
    pub(super) fn master(&self) -> &RedisServer {
        &self.nodes()[0]
    }

    /// The node that began as the replica.
    pub(super) fn replica(&self) -> &RedisServer {
        &self.nodes()[1]
    }

    /// The URL of the sentinels. `login` is empty, or ends with `@`.
    pub(super) fn url(&self, login: &str) -> String {
        sentinel_url(login, self.sentinels.iter().map(RedisServer::address))
    }

    pub(super) async fn save(&self, node: &RedisServer) {
        run(node, &["CONFIG REWRITE"]).await;
        if self.users_in == UsersIn::AclFile {
            run(node, &["ACL SAVE"]).await;
        }
    }

    /// Runs commands on a node, and saves. A node that can bear it crashes both before and after the saving.
    pub(super) async fn change(&self, node: &RedisServer, commands: &[&str]) {
        let is_durable = info(node, "aof_enabled").await == "1";
        if is_durable {
            run(node, commands).await;
            node.restart();
        }

        run(node, commands).await;
        self.save(node).await;
        if is_durable {
            node.restart();
        }
    }

    pub(super) async fn change_every_node(&self, commands: &[&str]) {
        for node in self.nodes() {
            self.change(node, commands).await;
        }
    }

    /// Restarts both nodes, fails over, and restarts them again. The hold, the waiter and the data must survive that.
    pub(super) async fn assert_survives_what_comes_next(&self, contest: Contest, application: &Application) {
        self.restart_nodes();
        fail_over_by_sentinels(self).await;
        self.assert_replica_has_taken_over(contest, application).await;
    }

    /// Restarts both nodes, which must keep their new roles, the hold and the data.
    pub(super) async fn assert_replica_has_taken_over(&self, contest: Contest, application: &Application) {
        self.restart_nodes();

        assert_eq!(info(self.replica(), "role").await, "master");
        assert_eq!(info(self.master(), "role").await, "slave");
        wait_until_in_sync(self.master()).await;
        application.assert_no_write_is_lost(self.replica()).await;
        contest.assert_served_in_turn().await;
    }

    fn restart_nodes(&self) {
        for node in self.nodes() {
            node.restart();
        }
    }
}

/// Starts a sentinel that fails over only when it is told to. It learns news sooner than by default, from Redis 7 on.
pub(super) async fn start_sentinel(builder: ServerBuilder, master: SocketAddr, quorum: usize) -> RedisServer {
    let monitor = format!("monitor {MASTER_NAME} {} {} {quorum}", master.ip(), master.port());
    let sentinel = builder.argument("--sentinel").config("sentinel", &monitor).start();

    add_admin(&sentinel).await;
    // During a failover, a sentinel asks once a second. With a shorter period, it would find all replies too old.
    let periods = "SENTINEL DEBUG INFO-PERIOD 1000 PUBLISH-PERIOD 500 TILT-PERIOD 2000";
    drop(try_ask::<Value>(&sentinel, periods).await);
    sentinel
}

pub(super) fn sentinel_url(login: &str, sentinels: impl Iterator<Item = SocketAddr>) -> String {
    let hosts: Vec<_> = sentinels.map(|address| address.to_string()).collect();
    format!("redis+sentinel://{login}{}/{MASTER_NAME}", hosts.join(","))
}

pub(super) async fn add_admin(server: &RedisServer) {
    let rules = format!("on >{PASSWORD} ~* &* +@all");
    let mut connection = connect(&server.unix_url()).await.unwrap();
    let command = cmd("ACL").arg(("SETUSER", "admin", acl_rules(&rules))).take();
    command.exec_async(&mut connection).await.unwrap();
}

pub(super) fn admin_url(server: &RedisServer) -> String {
    format!("{}?user=admin&pass={PASSWORD}", server.unix_url())
}

pub(super) fn append_to_configuration(server: &RedisServer, lines: &str) {
    let file = server.folder().join("server.conf");
    let old = fs::read_to_string(&file).unwrap();
    fs::write(file, format!("{old}\n{lines}\n")).unwrap();
}

/// Connects without a response timeout, because a paused master replies late.
pub(super) async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let client = redis::Client::open(url)?;
    client.get_multiplexed_async_connection_with_config(&config).await
}

pub(super) async fn try_ask<T: FromRedisValue>(server: &RedisServer, line: &str) -> RedisResult<T> {
    let mut connection = connect(&admin_url(server)).await?;
    command(line).query_async(&mut connection).await
}

/// Retries, because the server may still be loading its data, and sentinels disconnect its clients.
pub(super) async fn ask<T: FromRedisValue + Debug>(server: &RedisServer, line: &str) -> T {
    wait_until(line, LONG_TIMEOUT, async || try_ask(server, line).await).await
}

pub(super) async fn run(server: &RedisServer, lines: &[&str]) {
    for line in lines {
        ask::<Value>(server, line).await;
    }
}

/// One field of `INFO`, which is empty if it is missing.
pub(super) async fn info(server: &RedisServer, field: &str) -> String {
    let text: String = ask(server, "INFO").await;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

/// Waits until `INFO` has a line such as `aof_enabled:1`.
pub(super) async fn wait_for_info(server: &RedisServer, line: &str) {
    let (field, value) = line.split_once(':').unwrap();
    wait_until(line, LONG_TIMEOUT, async || info(server, field).await == value).await;
}

/// Also waits for the rewrite that follows a full synchronization. Until it ends, a crash loses the replica's data.
pub(super) async fn wait_until_in_sync(replica: &RedisServer) {
    for state in [
        "master_link_status:up",
        "aof_rewrite_scheduled:0",
        "aof_rewrite_in_progress:0",
    ] {
        wait_for_info(replica, state).await;
    }
}

/// Fills in the placeholders of `REPLICAOF HOST PORT`.
pub(super) fn with_address(line: &str, address: SocketAddr) -> String {
    line.replace("HOST PORT", &format!("{} {}", address.ip(), address.port()))
}
