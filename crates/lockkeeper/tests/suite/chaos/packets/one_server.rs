//! Deployments that clients reach at one address, with or without TLS.

use std::net::SocketAddr;

use lockkeeper_testkit::{
    Authority, Ensemble, Identity, Need, PostgresServer, RedisServer, ReplicatedGroup, Store, with_parameters,
};

#[derive(Clone, Copy, Debug)]
pub(super) enum ServerKind {
    Redis,
    /// One master, whose replica confirms each grant and renewal.
    Replicas,
    Postgres,
    Etcd,
}

#[derive(Clone, Copy)]
pub(super) enum Encryption {
    None,
    /// With an RSA key, whose handshakes cost a server most.
    Tls,
}

enum Running {
    Redis(Box<RedisServer>),
    Replicas(Box<ReplicatedGroup>),
    Postgres(Box<PostgresServer>),
    Etcd(Box<Ensemble>),
}

pub(super) struct OneServer {
    running: Running,
    tls: Option<(Identity, Authority)>,
}

impl OneServer {
    /// With TLS, the certificate is valid for the server's address, and for each `MovableName`.
    pub(super) async fn start(kind: ServerKind, encryption: Encryption) -> Self {
        let mut redis = RedisServer::builder().append_only();
        let mut group = ReplicatedGroup::builder().replicas(1).sentinels(0);
        let mut postgres = PostgresServer::builder().setting("max_connections", 2_000);
        let mut etcd = Ensemble::builder(Store::Etcd);

        let tls = matches!(encryption, Encryption::Tls).then(certificate);
        if let Some((identity, authority)) = &tls {
            redis = redis.tls(identity, authority).config("tls-auth-clients", "no");
            group = group.tls(identity, authority).config("tls-auth-clients", "no");
            postgres = postgres.tls(identity, authority);
            etcd = etcd.tls(identity, authority);
        }

        let running = match kind {
            ServerKind::Redis => Running::Redis(redis.start().into()),
            ServerKind::Replicas => Running::Replicas(group.start().await.into()),
            ServerKind::Postgres => Running::Postgres(postgres.start().await.into()),
            ServerKind::Etcd => Running::Etcd(etcd.start().await.into()),
        };
        Self { running, tls }
    }

    pub(super) fn address(&self) -> SocketAddr {
        let of_redis = match self.tls {
            Some(_) => RedisServer::tls_address,
            None => RedisServer::address,
        };
        match &self.running {
            Running::Redis(server) => of_redis(server),
            Running::Replicas(group) => of_redis(&group.nodes()[0]),
            Running::Postgres(server) => server.address(),
            Running::Etcd(ensemble) => ensemble.address(0),
        }
    }

    /// The URL for clients that reach the server at this `host:port`.
    pub(super) fn url_at(&self, address: &str) -> String {
        let secure = if self.tls.is_some() { "s" } else { "" };
        let url = match self.running {
            Running::Redis(_) => format!("redis{secure}://{address}"),
            Running::Replicas(_) => format!("redis{secure}://{address}?replicas=1"),
            Running::Postgres(_) => format!("postgres://postgres@{address}/postgres"),
            Running::Etcd(_) => format!("etcd{secure}://{address}"),
        };
        match &self.tls {
            Some((_, authority)) => with_parameters(&url, &authority.parameter()),
            None => url,
        }
    }

    /// The server keeps its locks, but forgets its TLS sessions.
    pub(super) async fn restart(&self) {
        match &self.running {
            Running::Redis(server) => server.restart(),
            Running::Replicas(_) => panic!("this master would lose its locks"),
            Running::Postgres(server) => server.restart().await,
            Running::Etcd(ensemble) => ensemble.restart(0).await,
        }
    }
}

fn certificate() -> (Identity, Authority) {
    Need::Tls.require();
    Need::OpenSsl.require();
    let authority = Authority::new();
    (authority.issue_rsa(&["127.0.0.1", "*.lockkeeper.test"]), authority)
}
