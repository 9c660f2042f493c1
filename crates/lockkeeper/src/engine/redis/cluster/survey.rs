//! A look at a cluster from outside, for whoever has no keeper on it.

use std::sync::Arc;

use futures_util::future::join_all;
use redis::cmd;
use tokio::time::Instant;

use super::super::connection::Connection;
use super::super::server::Server;
use super::RedisConfig;
use super::map::SlotMap;
use crate::base::clock::SystemClock;
use crate::engine::redis::connecting_error;
use crate::error::{Error, UrlError};

/// What the nodes that were named tell of their cluster.
pub(in crate::engine::redis) struct Survey {
    pub(in crate::engine::redis) map: SlotMap,
    pub(in crate::engine::redis) masters: Vec<RedisConfig>,
    /// Those that were named and did not answer.
    pub(in crate::engine::redis) silent: Vec<String>,
}

impl Survey {
    /// Any of the nodes may be down, as long as one answers.
    pub(in crate::engine::redis) async fn of(seeds: &[RedisConfig]) -> Result<Self, Error> {
        let maps = join_all(seeds.iter().map(map_of)).await;
        let (mut found, mut silent, mut failure) = (None, Vec::new(), None);
        for (seed, map) in seeds.iter().zip(maps) {
            match map {
                Ok(map) => found = found.or(Some((seed, map))),
                Err(error) => {
                    silent.push(seed.server());
                    failure = Some(error);
                }
            }
        }
        let Some((seed, map)) = found else {
            let nobody = || UrlError::Unreadable("a cluster needs at least one host".to_owned()).into();
            return Err(failure.unwrap_or_else(nobody));
        };
        let masters = map.each_master().into_iter();
        Ok(Self {
            masters: masters.map(|master| seed.at(&master.host, master.port)).collect(),
            map,
            silent,
        })
    }
}

async fn map_of(seed: &RedisConfig) -> Result<SlotMap, Error> {
    let node = Arc::new(Server::new(seed.clone(), Arc::new(SystemClock))?);
    let host = seed.host_and_port().map_or("", |(host, _)| host);
    let asking = async {
        let connection = Connection::open(&node).await?;
        let until = Instant::now() + seed.response_limit;
        let reply = connection.request(cmd("CLUSTER").arg("SLOTS"), until).await;
        let reply = reply?;
        SlotMap::read(&reply, host).ok_or_else(SlotMap::not_understood)
    };
    asking.await.map_err(connecting_error)
}
