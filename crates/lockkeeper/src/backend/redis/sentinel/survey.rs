//! Collects each sentinel's view of the master, for the diagnosis.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use redis::Value;

use super::Sentinels;
use crate::backend::redis::config::{RedisConfig, SentinelConfig};
use crate::engine::Cause;

/// The replies of all configured sentinels to `SENTINEL MASTER`.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelSurvey {
    pub(crate) configured: usize,
    /// The addresses of the sentinels that did not reply.
    pub(crate) silent: Vec<String>,
    /// How many sentinels replied with an error, usually for lack of a permission.
    pub(crate) refused: usize,
    pub(crate) views: Vec<SentinelView>,
}

/// One sentinel's view of the master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SentinelView {
    /// Host and port of the master.
    pub(crate) master: String,
    /// How many sentinels must agree that the master is down.
    pub(crate) quorum: usize,
    /// How many other sentinels it knows.
    pub(crate) others: usize,
    /// The last known number of replicas, including unreachable ones.
    pub(crate) replicas: u64,
    /// Whether it considers the master down.
    pub(crate) is_down: bool,
}

impl SentinelSurvey {
    /// Queries all sentinels concurrently, without writing anything.
    pub(crate) async fn of(config: &RedisConfig, sentinels: &SentinelConfig) -> Self {
        let sentinels = Sentinels::new(config, sentinels);
        let asked = sentinels.members.iter().map(|one| sentinels.query(one, "MASTER"));
        let mut survey = Self {
            configured: sentinels.members.len(),
            ..Self::default()
        };
        for (one, answer) in sentinels.members.iter().zip(join_all(asked).await) {
            match answer.map(parse_view) {
                Ok(Some(view)) => survey.views.push(view),
                Err(error) if matches!(error.cause, Cause::Refused(..)) => survey.refused += 1,
                _ => survey.silent.push(one.server()),
            }
        }
        survey
    }
}

fn parse_view(reply: Value) -> Option<SentinelView> {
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
