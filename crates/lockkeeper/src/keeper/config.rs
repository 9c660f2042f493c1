//! Parses a URL with the parser of its store.

#[cfg(feature = "kubernetes")]
use crate::backend::kubernetes::config::KubernetesConfig;
#[cfg(feature = "postgres")]
use crate::backend::postgres::PostgresConfig;
#[cfg(feature = "redis")]
use crate::backend::redis::Deployment;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
use crate::backend::session::{config::SessionConfig, url::UrlSyntax};
use crate::connect::url::{StoreKind, store_of};
use crate::error::Error;

/// All that a URL says.
#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "each keeper parses one")]
pub(crate) enum StoreConfig {
    #[cfg(feature = "redis")]
    Redis(Deployment),
    #[cfg(feature = "etcd")]
    Etcd(SessionConfig),
    #[cfg(feature = "zookeeper")]
    ZooKeeper(SessionConfig),
    #[cfg(feature = "postgres")]
    Postgres(PostgresConfig),
    #[cfg(feature = "kubernetes")]
    Kubernetes(KubernetesConfig),
}

impl StoreConfig {
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        match store_of(url)? {
            #[cfg(feature = "redis")]
            StoreKind::Redis => Deployment::from_url(url).map(Self::Redis),
            #[cfg(feature = "etcd")]
            StoreKind::Etcd => SessionConfig::from_url(url, &UrlSyntax::ETCD).map(Self::Etcd),
            #[cfg(feature = "zookeeper")]
            StoreKind::ZooKeeper => SessionConfig::from_url(url, &UrlSyntax::ZOOKEEPER).map(Self::ZooKeeper),
            #[cfg(feature = "postgres")]
            StoreKind::Postgres => PostgresConfig::from_url(url).map(Self::Postgres),
            #[cfg(feature = "kubernetes")]
            StoreKind::Kubernetes => KubernetesConfig::from_url(url).map(Self::Kubernetes),
            #[allow(unreachable_patterns, reason = "a build may have every store")]
            store => Err(store.missing_feature()),
        }
    }

    /// How long a keeper waits for a new connection and one reply. Of several Redis nodes, the first counts.
    #[cfg(feature = "doctor")]
    pub(crate) fn round_trip_timeout(&mut self) -> std::time::Duration {
        match *self {
            #[cfg(feature = "redis")]
            Self::Redis(ref mut deployment) => deployment.nodes()[0].options.round_trip_timeout(),
            #[cfg(feature = "etcd")]
            Self::Etcd(ref config) => config.options.round_trip_timeout(),
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(ref config) => config.options.round_trip_timeout(),
            #[cfg(feature = "postgres")]
            Self::Postgres(ref config) => config.session.options.round_trip_timeout(),
            #[cfg(feature = "kubernetes")]
            Self::Kubernetes(ref config) => config.options.round_trip_timeout(),
        }
    }
}
