//! A real store or its model, with the few faults that a promise needs.

use std::sync::Arc;
use std::time::Duration;

use lockkeeper_testkit::{PostgresServer, Relay, Store, wait_until, with_parameters};

use crate::backend::etcd::EtcdCluster;
use crate::backend::postgres::{PostgresConfig, PostgresServers};
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::{Ensemble, Session};
use crate::backend::session::url::UrlSyntax;
use crate::backend::zookeeper::ZooKeeperEnsemble;
use crate::base::clock::{Clock, Moment, SystemClock};
use crate::simulation::{CallKind, Flavour, Matcher, Network, Rule, SessionModel, SessionOptions};

pub(super) const HOUR: Duration = Duration::from_hours(1);

const LONG_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug)]
pub(super) enum Where {
    Model(Flavour),
    Real(Flavour),
}

pub(super) enum Subject {
    Model(Flavour, Network, SessionModel),
    /// All clients use the URL, which leads through the relay.
    Real(Flavour, String, Relay),
}

/// Messages that the network holds back.
pub(super) enum HeldBack<'a> {
    Model(&'a Network, Rule),
    Real(&'a Relay),
}

impl Subject {
    pub(super) async fn start(place: Where) -> Self {
        let (flavour, url, relay) = match place {
            Where::Model(flavour) => {
                let network = Network::new();
                network.set_latency(Duration::ZERO);
                let model = SessionModel::new(&network, flavour);
                return Self::Model(flavour, network, model);
            }
            Where::Real(Flavour::Postgres) => {
                let server = PostgresServer::shared().await;
                let schema = PostgresServer::fresh_schema();
                server.sql(&crate::postgres::schema(&schema).unwrap()).await;

                let relay = server.relay();
                let url = format!(
                    "{}?lockkeeper-schema={schema}",
                    PostgresServer::url_of(&[relay.address()])
                );
                (Flavour::Postgres, url, relay)
            }
            Where::Real(flavour) => {
                let store = if flavour == Flavour::Etcd {
                    Store::Etcd
                } else {
                    Store::ZooKeeper
                };
                let servers = lockkeeper_testkit::Ensemble::shared(store).await;
                let relay = servers.relay(0);
                (
                    flavour,
                    servers.url_of(&[relay.address()]) + &servers.fresh_root(),
                    relay,
                )
            }
        };

        Self::Real(flavour, with_parameters(&url, "connect-timeout=30s"), relay)
    }

    pub(super) const fn model(&self) -> Option<&SessionModel> {
        match self {
            Self::Model(.., model) => Some(model),
            Self::Real(..) => None,
        }
    }

    /// Whether a heartbeat's reply proves only the heartbeat before it.
    pub(super) const fn proves_previous_heartbeat(&self) -> bool {
        matches!(
            self,
            Self::Model(Flavour::ZooKeeper, ..) | Self::Real(Flavour::ZooKeeper, ..)
        )
    }

    fn clock(&self) -> Arc<dyn Clock> {
        match self {
            Self::Model(_, network, _) => network.clock(),
            Self::Real(..) => Arc::new(SystemClock),
        }
    }

    pub(super) fn now(&self) -> Moment {
        Moment::of(&*self.clock())
    }

    /// The driver of a new process.
    pub(super) fn driver(&self) -> Arc<dyn Ensemble> {
        let config = |url, syntax| SessionConfig::from_url(url, syntax).unwrap();
        match self {
            Self::Model(_, network, model) => {
                let options = SessionOptions::default();
                model.ensemble(&network.link(), options, self.clock())
            }
            Self::Real(Flavour::Etcd, url, _) => {
                Arc::new(EtcdCluster::new(&config(url, &UrlSyntax::ETCD), self.clock()).unwrap())
            }
            Self::Real(Flavour::ZooKeeper, url, _) => {
                Arc::new(ZooKeeperEnsemble::new(&config(url, &UrlSyntax::ZOOKEEPER), self.clock()).unwrap())
            }
            Self::Real(Flavour::Postgres, url, _) => {
                let config = PostgresConfig::from_url(url).unwrap();
                let session = config.session.clone();
                Arc::new(PostgresServers::new(config, &session, self.clock()))
            }
        }
    }

    pub(super) async fn open(&self) -> Arc<dyn Session> {
        self.driver().open(HOUR).await.unwrap()
    }

    /// Holds back the next commit that contains `text`.
    pub(super) fn hold_commit(&self, text: &'static str) -> HeldBack<'_> {
        match self {
            Self::Model(_, network, _) => HeldBack::Model(
                network,
                network
                    .on(Matcher::kind(CallKind::Commit).containing(text))
                    .hold_requests(),
            ),
            Self::Real(.., relay) => {
                relay.hold_requests_from(text);
                HeldBack::Real(relay)
            }
        }
    }

    pub(super) fn hold_replies(&self) -> HeldBack<'_> {
        match self {
            Self::Model(_, network, _) => {
                // The reply must arrive later than it was held back.
                network.set_latency(Duration::from_millis(1));
                HeldBack::Model(network, network.on(Matcher::any()).hold_replies())
            }
            Self::Real(.., relay) => {
                relay.hold_replies();
                HeldBack::Real(relay)
            }
        }
    }
}

impl HeldBack<'_> {
    /// Waits until something is held back.
    pub(super) async fn caught(&self) {
        match self {
            Self::Model(_, rule) => rule.fired().await,
            Self::Real(relay) => wait_until("a held message", LONG_TIMEOUT, async || relay.held_bytes() > 0).await,
        }
    }

    /// Lets later requests pass the one that is held back. On a stream they need a new connection.
    pub(super) fn allow_overtaking(&self) {
        if let Self::Real(relay) = self {
            relay.strand();
        }
    }

    pub(super) async fn release(self) {
        match self {
            Self::Model(network, rule) => {
                rule.release();
                network.wait_until_idle().await;
            }
            Self::Real(relay) => relay.release(),
        }
    }
}
