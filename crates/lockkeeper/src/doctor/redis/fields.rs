//! Reads the replies that consist of named values, such as those to `HELLO`, `INFO` and `CONFIG GET`.

use std::collections::BTreeMap;

use redis::{Cmd, Value};

use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::reply::any_text;
use crate::error::Error;

/// The named values of one reply. It is empty if the command was refused.
#[derive(Default)]
pub(super) struct ReplyFields(pub(super) BTreeMap<String, String>);

impl ReplyFields {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    pub(super) fn is(&self, name: &str, value: &str) -> bool {
        self.text(name) == Some(value)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs a command that replies with a map, or with `name:value` lines as `INFO` does.
    pub(super) async fn query(connection: &AdminConnection, command: &Cmd) -> Result<Self, Error> {
        connection.request(command).await.map(Self::parse)
    }

    pub(super) fn parse(reply: Value) -> Self {
        // Only one of the two loops finds anything, depending on the type of the reply.
        let mut fields = BTreeMap::new();
        for (name, value) in reply.as_map_iter().into_iter().flatten() {
            fields.insert(any_text(name), any_text(value));
        }
        let lines: String = redis::from_redis_value(reply).unwrap_or_default();
        for (name, value) in lines.lines().filter_map(|line| line.split_once(':')) {
            fields.insert(name.to_owned(), value.to_owned());
        }
        Self(fields)
    }
}

/// Reads the server's program and version from its replies to `HELLO` and `INFO`.
pub(super) fn program_and_version<'a>(hello: &'a ReplyFields, info: &'a ReplyFields) -> (&'a str, &'a str) {
    let hello = |name| hello.text(name).unwrap_or_default();

    // Valkey may present itself as the Redis version with which it is compatible.
    let valkey = info.text("valkey_version");
    valkey.map_or((hello("server"), hello("version")), |version| ("valkey", version))
}
