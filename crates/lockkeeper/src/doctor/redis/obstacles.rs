//! Finds out what prevents a keeper with the default URL from waiting for replicas.
//!
//! Such a keeper asks the master for its replicas, and the *voters*, which are the sentinels or a cluster's masters,
//! whether it may excuse a missing one. If a command is refused, it works as with `replicas=0`. It asks some questions
//! only while a replica is missing, so a trial lock would not show every refusal. The doctor sends each command itself.

use redis::{Cmd, cmd};

use super::sentinel_views::SentinelSurvey;
use crate::backend::redis::connection::admin::AdminConnection;
use crate::backend::redis::connection::sharding::Sharding;
use crate::backend::redis::reply::any_text;
use crate::backend::redis::{Confirmation, RedisConfig};
use crate::error::Error;

/// One reason why a keeper cannot wait for replicas.
pub(super) enum Obstacle {
    /// The master refuses these commands.
    Master(Vec<&'static str>),
    /// At least one sentinel refuses each of these commands.
    Sentinels(Vec<&'static str>),
    /// `WAIT` has no key, so the proxy may send it to another server than the grant.
    ShardingProxy,
}

impl Obstacle {
    /// Returns all obstacles, or none if the URL has `replicas=`. `connection` leads to the server of `config`.
    pub(super) async fn find_all(
        config: &RedisConfig,
        connection: &AdminConnection,
        sharding: Sharding,
        sentinels: Option<&SentinelSurvey>,
    ) -> Vec<Self> {
        let mut obstacles = Vec::new();
        if config.replicas != Confirmation::Automatic {
            return obstacles;
        }

        // No permission would help behind a proxy.
        if sharding == Sharding::ByProxy {
            return vec![Self::ShardingProxy];
        }

        let refused = refused_by_master(config, connection).await;
        if !refused.is_empty() {
            obstacles.push(Self::Master(refused));
        }

        if let Some(survey) = sentinels
            && !survey.refused_questions.is_empty()
        {
            obstacles.push(Self::Sentinels(survey.refused_questions.clone()));
        }
        obstacles
    }
}

async fn refused_by_master(config: &RedisConfig, connection: &AdminConnection) -> Vec<&'static str> {
    // A `WAIT` for no replica returns at once. Its timeout is 1 ms, because 0 would mean none.
    let mut commands: Vec<(_, Cmd)> = vec![("ROLE", cmd("ROLE")), ("WAIT", cmd("WAIT").arg((0, 1)).take())];

    if config.of_cluster {
        let ask_for_id = cmd("CLUSTER").arg("MYID").take();
        if let Ok(id) = connection.request(&ask_for_id).await {
            let ask_for_replicas = cmd("CLUSTER").arg(("REPLICAS", any_text(&id))).take();
            commands.push(("CLUSTER REPLICAS", ask_for_replicas));
        }
        commands.push(("CLUSTER MYID", ask_for_id));
        commands.push(("CLUSTER NODES", cmd("CLUSTER").arg("NODES").take()));
    }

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
