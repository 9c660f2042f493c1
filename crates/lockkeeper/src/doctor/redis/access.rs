//! What the trials need to know from each master, and cannot learn through a keeper.
//!
//! A script's error does not say which command was forbidden, and a service's user may not read its own ACL rules. So
//! the doctor sends each command by itself, on a key of its own.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use redis::{Value, cmd};

use super::permissions::{OBJECT_NEEDS, service_commands, spelled};
use crate::backend::redis::RedisConfig;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::base::name::Name;
use crate::doctor::trials::{Access, lacks_command};
use crate::engine::{FENCED_MUTEX, MUTEX, Target};
use crate::error::{Error, Refusal};

/// A keeper works without these.
const OPTIONAL: [&str; 2] = ["client|setname", "script|load"];

/// Each object needs one of these two.
const DELETING: [&str; 2] = ["unlink", "del"];

/// No command of the library needs more.
const MAX_ARGUMENTS: usize = 4;

/// The masters that replied to the diagnosis.
#[derive(Default)]
pub(in crate::doctor) struct Masters {
    pub(super) nodes: Vec<RedisConfig>,
    /// Whether they are a cluster with sharded pub/sub.
    pub(super) is_sharded: bool,
}

impl Masters {
    /// Tries the commands and the pub/sub connection on each master. No other client may use `name`.
    pub(in crate::doctor) async fn check_access(&self, name: &str) -> Access {
        let mut access = Access::default();
        let Some(name) = self.stored(name) else { return access };
        let target = Target::new(&MUTEX, name);
        let mut commands = service_commands(&self.nodes, self.is_sharded);
        commands.retain(|command| !OPTIONAL.contains(&&**command));
        commands.insert("scan".to_owned());
        let results = join_all(self.nodes.iter().map(|node| try_commands(node, &commands, &target))).await;
        for (errors, ping) in results.into_iter().flatten() {
            for (command, error) in errors {
                if lacks_command(&error) {
                    access.missing.insert(command.to_owned());
                }
                let is_refused = lacks_command(&error) || refusal_of(&error) == Some(Refusal::Permission);
                if is_refused && command == spelled("subscribe", self.is_sharded) {
                    access.subscription_error = Some(error);
                }
            }
            access.heartbeat = access.heartbeat.filter(Result::is_err).or(Some(ping));
        }
        let is_missing = |command: &String| access.missing.contains(&spelled(command, self.is_sharded));
        let affected = OBJECT_NEEDS
            .iter()
            .filter(|needs| needs.commands.iter().any(is_missing));
        access.affected = affected.map(|needs| &*needs.object).collect();
        access
    }

    /// Deletes what no keeper removes: each name's key, which a listing would show until it expires, and the token that
    /// a fenced mutex leaves for Redisson, which never expires.
    pub(in crate::doctor) async fn sweep(&self, names: &[String]) -> Result<(), Error> {
        let mut keys = Vec::new();
        for name in names.iter().filter_map(|name| self.stored(name)) {
            let target = Target::new(&FENCED_MUTEX, name);
            keys.extend([target.name.stored(), target.peer_token_key()].map(str::to_owned));
        }
        let keys = &keys;
        let on_node = |node| async move {
            let connection = AdminConnection::open(node).await?;
            let results = join_all(keys.iter().map(|key| delete(&connection, key))).await;
            results.into_iter().collect::<Result<(), Error>>()
        };
        join_all(self.nodes.iter().map(on_node)).await.into_iter().collect()
    }

    fn stored(&self, name: &str) -> Option<Name> {
        self.nodes.first()?.prefix.name(name).ok()
    }
}

type CommandErrors<'a> = Vec<(&'a str, Error)>;

/// Returns the commands that failed, and the result of a ping on the connection, which has subscribed by then.
async fn try_commands<'a>(
    node: &RedisConfig,
    commands: &'a BTreeSet<String>,
    target: &Target,
) -> Result<(CommandErrors<'a>, Result<(), Error>), Error> {
    let connection = &AdminConnection::open(node).await?;
    let send = |command: &'a str| async move { Some((command, try_command(connection, command, target).await.err()?)) };
    let mut errors = Vec::from_iter(join_all(DELETING.map(send)).await.into_iter().flatten());
    // Some commands create the key, so they are sent only if it can be deleted.
    if errors.iter().filter(|(_, error)| lacks_command(error)).count() < DELETING.len() {
        let others = commands
            .iter()
            .map(String::as_str)
            .filter(|command| !DELETING.contains(command));
        errors.extend(join_all(others.map(send)).await.into_iter().flatten());
        drop(delete(connection, target.name.stored()).await);
    }
    Ok((errors, connection.request(&cmd("PING")).await.map(drop)))
}

/// Sends a command with as few arguments as it accepts, because the server counts them before it checks permissions.
///
/// Each argument is the target's key, or its channel for pub/sub. Most commands refuse that, after the check.
async fn try_command(connection: &AdminConnection, command: &str, target: &Target) -> Result<(), Error> {
    let is_pubsub = command.ends_with("subscribe") || command.ends_with("publish");
    let argument = if is_pubsub {
        target.channel()
    } else {
        target.name.stored()
    };
    let mut request = redis::Cmd::new();
    request.arg(Vec::from_iter(command.to_uppercase().split('|')));
    for _ in 0..=MAX_ARGUMENTS {
        match connection.request(&request).await {
            Err(error) if error.to_string().contains("wrong number of arguments") => _ = request.arg(argument),
            result => return result.map(drop),
        }
    }
    Ok(())
}

/// Deletes a key, unless it belongs to another master or this user could not have written it.
async fn delete(connection: &AdminConnection, key: &str) -> Result<(), Error> {
    match connection.request(cmd("EXISTS").arg(key)).await {
        Ok(Value::Int(0)) => return Ok(()),
        Err(error) if refusal_of(&error) == Some(Refusal::Slot) => return Ok(()),
        Err(error) if refusal_of(&error) == Some(Refusal::Permission) && !lacks_command(&error) => return Ok(()),
        _ => {}
    }
    if connection.request(cmd("UNLINK").arg(key)).await.is_err() {
        connection.request(cmd("DEL").arg(key)).await?;
    }
    Ok(())
}

const fn refusal_of(error: &Error) -> Option<Refusal> {
    match error {
        Error::Refused { refusal, .. } => Some(*refusal),
        _ => None,
    }
}
