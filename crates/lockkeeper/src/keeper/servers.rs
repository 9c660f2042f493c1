//! The kinds of deployment that a URL can name.

use crate::backend::redis::{Deployment, QuorumConfig, RedisConfig};
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use crate::backend::session::config::{ConsensusConfig, UrlSyntax};
use crate::connect::url::scheme_of;
use crate::error::UrlError;

/// The servers to connect to.
pub(super) enum ServerConfigs {
    One(Box<RedisConfig>),
    Cluster(Vec<RedisConfig>),
    Quorum(QuorumConfig),
    #[cfg(feature = "etcd")]
    Etcd(Box<ConsensusConfig>),
    #[cfg(feature = "zookeeper")]
    ZooKeeper(Box<ConsensusConfig>),
}

impl ServerConfigs {
    pub(super) fn from_url(url: &str) -> Result<Self, UrlError> {
        Ok(match scheme_of(url).as_deref() {
            #[cfg(feature = "etcd")]
            Some("etcd" | "etcds") => Self::Etcd(Box::new(ConsensusConfig::from_url(url, &UrlSyntax::ETCD)?)),
            #[cfg(not(feature = "etcd"))]
            Some("etcd" | "etcds") => return Err(UrlError::MissingFeature("etcd")),
            #[cfg(feature = "zookeeper")]
            Some("zookeeper" | "zookeepers") => {
                Self::ZooKeeper(Box::new(ConsensusConfig::from_url(url, &UrlSyntax::ZOOKEEPER)?))
            }
            #[cfg(not(feature = "zookeeper"))]
            Some("zookeeper" | "zookeepers") => return Err(UrlError::MissingFeature("zookeeper")),
            _ => match Deployment::of(url) {
                Deployment::Cluster => Self::Cluster(RedisConfig::from_cluster_url(url)?),
                Deployment::Quorum => Self::Quorum(QuorumConfig::from_url(url)?),
                Deployment::One => Self::One(Box::new(RedisConfig::from_url(url)?)),
            },
        })
    }
}
