//! What the sentinels themselves know, for whoever looks the deployment over.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use redis::Value;
use tokio::time::timeout;

use super::Sentinels;
use super::address::SentinelConfig;
use crate::engine::redis::config::RedisConfig;
use crate::engine::redis::refusal::{not_connected, server_refused};
use crate::engine::{Cause, StepError};

/// The answers of all sentinels that are named.
#[derive(Clone, Debug, Default)]
pub(in crate::engine::redis) struct SentinelSurvey {
    pub(in crate::engine::redis) named: usize,
    /// Host and port of those that did not answer.
    pub(in crate::engine::redis) silent: Vec<String>,
    /// How many refused to tell, most of them for want of a permission.
    pub(in crate::engine::redis) refused: usize,
    pub(in crate::engine::redis) told: Vec<SentinelView>,
}

/// What one sentinel says of the master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::engine::redis) struct SentinelView {
    /// Host and port of the master.
    pub(in crate::engine::redis) master: String,
    /// How many sentinels must agree that the master is down.
    pub(in crate::engine::redis) quorum: usize,
    /// How many sentinels there are beside it.
    pub(in crate::engine::redis) others: usize,
    /// How many replicas the master had when it was last asked, those that are away counted in.
    pub(in crate::engine::redis) replicas: u64,
    /// It takes the master for down.
    pub(in crate::engine::redis) is_down: bool,
}

impl SentinelSurvey {
    /// Asks each of them, side by side. Nothing is written.
    pub(in crate::engine::redis) async fn of(
        config: &RedisConfig,
        sentinels: &SentinelConfig,
    ) -> Result<Self, crate::error::UrlError> {
        let sentinels = Sentinels::new(config, sentinels)?;
        let asked = sentinels.reached.iter().map(|one| sentinels.look(one));
        let mut survey = Self {
            named: sentinels.reached.len(),
            ..Self::default()
        };
        for (one, answer) in sentinels.reached.iter().zip(join_all(asked).await) {
            match answer {
                Ok(told) => survey.told.push(told),
                Err(StepError {
                    cause: Cause::Refused(..),
                    ..
                }) => survey.refused += 1,
                Err(_) => survey.silent.push(one.server()),
            }
        }
        Ok(survey)
    }
}

impl Sentinels {
    async fn look(&self, sentinel: &RedisConfig) -> Result<SentinelView, StepError> {
        let asking = async {
            let mut connection = self.connect(sentinel, sentinel.connection_config()).await?;
            let mut command = redis::cmd("SENTINEL");
            command.arg("MASTER").arg(&self.sentinels.master);
            let reply = connection
                .send_packed_command(&command)
                .await
                .map_err(|error| not_connected(&self.config, &error))?;
            match reply {
                Value::ServerError(error) => Err(server_refused(&self.config, &error)),
                value => told(value).ok_or_else(|| self.silent("was not understood")),
            }
        };
        timeout(self.patience(), asking)
            .await
            .unwrap_or_else(|_| Err(self.silent("does not answer")))
    }
}

fn told(reply: Value) -> Option<SentinelView> {
    let fields: BTreeMap<String, String> = redis::from_redis_value(reply).ok()?;
    let number = |name: &str| fields.get(name)?.parse().ok();
    Some(SentinelView {
        master: format!("{}:{}", fields.get("ip")?, fields.get("port")?),
        quorum: usize::try_from(number("quorum")?).ok()?,
        others: usize::try_from(number("num-other-sentinels")?).ok()?,
        replicas: number("num-slaves")?,
        is_down: fields.get("flags")?.split(',').any(|flag| flag.ends_with("_down")),
    })
}
