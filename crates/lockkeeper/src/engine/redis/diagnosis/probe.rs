//! Tests which commands the user may run, without writing anything.

use redis::{Cmd, Value, cmd, pipe};
use tokio::time::Instant;

use crate::base::name::Name;
use crate::engine::redis::admin;
use crate::engine::redis::config::RedisConfig;
use crate::engine::redis::permissions::{BASE, CLUSTER, CONFIRMING, CommandGroup, OBJECT_NEEDS, QUARANTINE, sharded};

#[derive(Default)]
pub(super) struct ProbedPermissions {
    /// The commands that this deployment needs regardless of the object.
    pub(super) groups: Vec<&'static CommandGroup>,
    refused: Vec<&'static str>,
    pub(super) untested: Vec<&'static str>,
    /// Whether the server has sharded pub/sub, which uses other commands.
    is_sharded: bool,
    /// Whether the user's patterns exclude the keys or channel of the tested name.
    pub(super) is_name_refused: bool,
}

impl ProbedPermissions {
    /// Tests every command that the deployment or any object needs.
    ///
    /// The server checks permissions when it queues a command after `MULTI`, and `DISCARD` keeps it from running. If
    /// `MULTI` is refused or a proxy multiplexes the connection, only commands with a harmless form are tested.
    pub(super) async fn probe(config: &RedisConfig, name: &Name, is_cluster: bool, is_multiplexed: bool) -> Self {
        let mut probed = Self::default();
        probed.groups.extend(&BASE);
        probed.groups.extend(CLUSTER.iter().filter(|_| is_cluster));
        probed.groups.extend((config.replicas > 0).then_some(&CONFIRMING));
        probed.groups.extend(config.quarantine.map(|_| &QUARANTINE));
        // The probe needs its own connection, because it subscribes.
        let Ok(connection) = admin::connect(config.clone()).await else {
            return probed;
        };
        let key = name.prefixed("lockkeeper_doctor");
        let until = || Instant::now() + config.response_limit;
        if is_cluster {
            // The cluster engine detects sharded pub/sub in the same way.
            let reply = connection.request(cmd("PUBSUB").arg("SHARDNUMSUB"), until()).await;
            probed.is_sharded = reply.is_ok();
        }
        let in_transaction = !is_multiplexed && connection.request(&cmd("MULTI"), until()).await.is_ok();
        let (mut tested, mut calls) = (Vec::new(), pipe());
        for command in probed.needed_commands() {
            if let Some(call) = harmless_call(command, &key, in_transaction) {
                tested.push(command);
                calls.add_command(call);
            } else {
                probed.untested.push(command);
            }
        }
        if in_transaction {
            calls.cmd("DISCARD");
        }
        let Ok(replies) = connection.request_all(&calls, until()).await else {
            probed.untested = probed.needed_commands();
            return probed;
        };
        for (command, reply) in tested.into_iter().zip(replies) {
            if let Value::ServerError(error) = reply
                && error.code() == "NOPERM"
            {
                // The server checks the command first, and only then its keys and channels.
                if error.details().is_some_and(|details| details.contains("run the")) {
                    probed.refused.push(command);
                } else {
                    probed.is_name_refused = true;
                }
            }
        }
        probed
    }

    /// The refused ones among `commands`.
    pub(super) fn missing(&self, commands: &[&'static str]) -> Vec<&'static str> {
        let commands = commands.iter().map(|command| self.on_this_server(command));
        commands.filter(|command| self.refused.contains(command)).collect()
    }

    /// Whether a command was tested and accepted.
    pub(super) fn is_allowed(&self, command: &'static str) -> bool {
        let command = self.on_this_server(command);
        !self.refused.contains(&command) && !self.untested.contains(&command)
    }

    fn on_this_server(&self, command: &'static str) -> &'static str {
        if self.is_sharded { sharded(command) } else { command }
    }

    /// All commands to test. The subscription commands come last, because they change the connection's mode.
    fn needed_commands(&self) -> Vec<&'static str> {
        let of_groups = self.groups.iter().flat_map(|group| group.commands);
        let all = of_groups.chain(OBJECT_NEEDS.iter().flat_map(|needs| &needs.commands));
        let mut all: Vec<_> = all.map(|command| self.on_this_server(command)).collect();
        all.sort_unstable();
        all.dedup();
        let (last, first): (Vec<_>, _) = all.into_iter().partition(|command| command.ends_with("subscribe"));
        [first, last].concat()
    }
}

/// A call of `command` that changes nothing while `key` does not exist, or `None` if there is no such call.
fn harmless_call(command: &str, key: &str, will_be_discarded: bool) -> Option<Cmd> {
    let words: &[&str] = match command {
        "time" | "ping" | "cluster|slots" | "pubsub|shardnumsub" | "asking" | "info" => &[],
        "wait" => &["0", "1"],
        "evalsha" => &["0000000000000000000000000000000000000000", "0"],
        "script|load" => &["return 1"],
        "client|setname" => &["lockkeeper"],
        "decr" | "rpush" if !will_be_discarded => return None,
        "rpush" => &[key, "value"],
        "decrby" | "incrby" => &[key, "not a number"],
        "hset" => &[key, "field", "value", "half of a pair"],
        "set" => &[key, "value", "XX"],
        "zadd" => &[key, "not a number", "member"],
        "getrange" | "lrange" | "zcount" | "zrange" | "zrangebyscore" | "zremrangebyscore" => &[key, "0", "0"],
        "lindex" | "pexpire" | "pexpireat" => &[key, "1"],
        "lrem" => &[key, "0", "value"],
        "hdel" | "hexists" | "hget" | "hmget" | "hstrlen" | "lpos" | "publish" | "spublish" | "zmscore" | "zrem"
        | "zscore" => &[key, "value"],
        _ => &[key],
    };
    let mut call = Cmd::new();
    for word in command.split('|').chain(words.iter().copied()) {
        call.arg(word);
    }
    Some(call)
}
