//! Finds the masters of a cluster without a keeper.

use futures_util::future::join_all;
use redis::cmd;

use super::map::SlotMap;
use crate::backend::redis::connection::admin;
use crate::backend::redis::{RedisConfig, connecting_error};
use crate::connect::url::invalid;
use crate::error::Error;

/// What the seed nodes report about their cluster.
pub(in crate::backend::redis) struct ClusterSurvey {
    pub(in crate::backend::redis) masters: Vec<RedisConfig>,
    pub(in crate::backend::redis) unassigned_slots: usize,
    /// The addresses of the seeds that returned no slot map.
    pub(in crate::backend::redis) silent: Vec<String>,
}

impl ClusterSurvey {
    /// Queries all seeds concurrently. One reply is enough.
    pub(in crate::backend::redis) async fn of(seeds: &[RedisConfig]) -> Result<Self, Error> {
        let maps = join_all(seeds.iter().map(read_map)).await;
        let (mut found, mut silent) = (Err(invalid("a cluster needs at least one node")), Vec::new());
        for (seed, map) in seeds.iter().zip(maps) {
            silent.extend(map.is_err().then(|| seed.server()));
            found = found.or(map.map(|map| (seed, map)));
        }
        let (seed, map) = found?;
        Ok(Self {
            masters: map.masters().iter().map(|(host, port)| seed.at(host, *port)).collect(),
            unassigned_slots: map.unassigned_slots(),
            silent,
        })
    }
}

async fn read_map(seed: &RedisConfig) -> Result<SlotMap, Error> {
    let connection = admin::connect(seed.clone()).await?;
    let reply = admin::request(&connection, cmd("CLUSTER").arg("SLOTS"), seed.options.response_limit).await?;
    SlotMap::parse(&reply, seed).map_err(connecting_error)
}
