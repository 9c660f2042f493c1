//! Finds out what prevents a keeper with the default URL from waiting for replicas, or from excusing one.
//!
//! Such a keeper asks the master for its replicas, and waits for them. If it cannot, it works as with `replicas=0`.
//!
//! It also asks the *voters*, which are the sentinels or a cluster's masters, whether it may excuse a missing replica.
//! If they refuse a question, it keeps waiting for that replica. It asks some questions only while a replica is
//! missing, so a trial lock would not show every refusal. The doctor sends each command itself.

use redis::{Cmd, cmd};

use super::sentinel_views::SentinelSurvey;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::connection::sharding::Sharding;
use crate::backend::redis::reply::any_text;
use crate::backend::redis::{Confirmation, RedisConfig};
use crate::error::Error;

/// The reason why a keeper cannot wait for replicas.
pub(super) enum Obstacle {
    /// The master refuses these commands.
    Master(Vec<&'static str>),
    /// `WAIT` has no key, so the proxy may send it to another server than the grant.
    ShardingProxy,
}

impl Obstacle {
    /// Returns `None` also if the URL has `replicas=`. `connection` leads to the server of `config`.
    pub(super) async fn find(config: &RedisConfig, connection: &AdminConnection, sharding: Sharding) -> Option<Self> {
        if config.replicas != Confirmation::Automatic {
            return None;
        }

        // No permission would help behind a proxy.
        if sharding == Sharding::ByProxy {
            return Some(Self::ShardingProxy);
        }

        // A `WAIT` for no replica returns at once. Its timeout is 1 ms, because 0 would mean none.
        let commands = vec![("ROLE", cmd("ROLE")), ("WAIT", cmd("WAIT").arg((0, 1)).take())];
        let refused = refused_among(commands, connection).await;
        (!refused.is_empty()).then_some(Self::Master(refused))
    }
}

/// Returns the questions that a sentinel or this master of a cluster refuses, or none if the URL has `replicas=`.
pub(super) async fn refused_questions(
    config: &RedisConfig,
    connection: &AdminConnection,
    sentinels: Option<&SentinelSurvey>,
) -> Vec<&'static str> {
    if config.replicas != Confirmation::Automatic {
        return Vec::new();
    }
    if !config.of_cluster {
        return sentinels.map_or_else(Vec::new, |survey| survey.refused_questions.clone());
    }

    let mut questions = Vec::new();
    let ask_for_id = cmd("CLUSTER").arg("MYID").take();
    if let Ok(id) = connection.request(&ask_for_id).await {
        let ask_for_replicas = cmd("CLUSTER").arg(("REPLICAS", any_text(&id))).take();
        questions.push(("CLUSTER REPLICAS", ask_for_replicas));
    }
    questions.push(("CLUSTER MYID", ask_for_id));
    questions.push(("CLUSTER NODES", cmd("CLUSTER").arg("NODES").take()));
    refused_among(questions, connection).await
}

async fn refused_among(commands: Vec<(&'static str, Cmd)>, connection: &AdminConnection) -> Vec<&'static str> {
    let mut refused = Vec::new();
    for (name, command) in commands {
        if let Err(error @ Error::Refused { .. }) = connection.request(&command).await
            && !error.is_retryable()
        {
            refused.push(name);
        }
    }
    refused
}
