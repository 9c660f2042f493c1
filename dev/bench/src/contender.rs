//! The lock implementations that are compared.

use clap::ValueEnum;

use crate::peers::Language;

/// A lock implementation with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub(crate) enum Contender {
    /// Lockkeeper's two scripts of Redisson's layout, sent by the bare driver.
    BareRedisson,
    /// Lockkeeper's two scripts of the plain layout, sent by the bare driver.
    BarePlain,
    /// `SET NX PX` and compare-and-delete, sent by the bare driver.
    BareSet,
    /// Like `BareSet`, behind a `tokio::sync::Mutex`.
    QueuedSet,
    /// The crate `rslock` with its defaults.
    Rslock,
    /// The Go library redsync.
    Redsync,
    /// The Go library rueidislock.
    Rueidislock,
    /// The lock of the Java library Redisson.
    Java,
    /// The fair lock of the Java library Redisson.
    JavaFair,
    /// `tokio::sync::Mutex`: no server at all.
    Tokio,
    /// Lockkeeper in Redisson's layout.
    Redisson,
    /// Lockkeeper in the plain layout.
    Plain,
    /// Lockkeeper in Redisson's layout, without local hand-off.
    RedissonNoHandoff,
    /// Lockkeeper in the plain layout, without local hand-off.
    PlainNoHandoff,
    /// Lockkeeper's fair mutex.
    Fair,
    /// The mutex of etcd's Go client.
    #[value(skip)]
    EtcdGo,
    /// The command `etcdctl lock`.
    #[value(skip)]
    Etcdctl,
    /// The mutex of the Java library Curator.
    #[value(skip)]
    Curator,
    /// Lockkeeper on etcd or ZooKeeper.
    #[value(skip)]
    Consensus,
    /// The command `lockkeeper run`.
    #[value(skip)]
    Program,
}

/// Lockkeeper with its defaults, in both layouts.
pub(crate) const LAYOUTS: &[Contender] = &[Contender::Redisson, Contender::Plain];

/// The libraries that a user might pick instead.
pub(crate) const LIBRARIES: &[Contender] = &[
    Contender::Rslock,
    Contender::Redsync,
    Contender::Rueidislock,
    Contender::Java,
];

impl Contender {
    /// The language of a contender that runs in a peer program.
    pub(crate) const fn language(self) -> Option<Language> {
        match self {
            Self::Redsync | Self::Rueidislock => Some(Language::Go),
            Self::Java | Self::JavaFair => Some(Language::Java),
            _ => None,
        }
    }

    /// The name on the command line.
    pub(crate) fn argument(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// The name in tables.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::BareRedisson => "bare driver, same scripts",
            Self::BarePlain => "bare driver, same scripts (plain)",
            Self::BareSet => "bare driver, SET NX PX + compare-and-delete",
            Self::QueuedSet => "tokio::sync::Mutex + a bare pair per turn",
            Self::Rslock => "rslock 0.10",
            Self::Redsync => "redsync 4.18",
            Self::Rueidislock => "rueidislock 1.0.80",
            Self::Java => "Redisson 4.7",
            Self::JavaFair => "Redisson 4.7, fair lock",
            Self::Tokio => "tokio::sync::Mutex",
            Self::Redisson | Self::Consensus => "Lockkeeper",
            Self::Plain => "Lockkeeper (plain)",
            Self::RedissonNoHandoff => "Lockkeeper, no local hand-off",
            Self::PlainNoHandoff => "Lockkeeper (plain), no local hand-off",
            Self::Fair => "Lockkeeper, fair mutex",
            Self::EtcdGo => "Go client 3.7.4",
            Self::Etcdctl => "etcdctl lock",
            Self::Curator => "Curator 5.9",
            Self::Program => "lockkeeper run",
        }
    }

    /// The name as the baseline of a ratio.
    pub(crate) const fn short_title(self) -> &'static str {
        match self {
            Self::BareRedisson | Self::BarePlain => "same scripts",
            Self::BareSet | Self::QueuedSet => "bare pair",
            Self::Rslock => "rslock",
            Self::Redsync => "redsync",
            Self::Rueidislock => "rueidislock",
            Self::Java | Self::JavaFair => "Redisson",
            Self::Tokio => "tokio",
            Self::EtcdGo => "Go",
            Self::Curator => "Curator",
            _ => self.title(),
        }
    }
}

/// Connects a contender's client and evaluates `$body` with it. The body is compiled for each client type.
macro_rules! with_client {
    ($contender:expr, $url:expr, $client:ident => $body:expr) => {{
        use $crate::client;
        use $crate::contender::Contender;
        match $contender {
            Contender::Redsync | Contender::Rueidislock | Contender::Java | Contender::JavaFair => {
                unreachable!("a peer runs in a process of its own")
            }
            Contender::EtcdGo | Contender::Etcdctl | Contender::Curator | Contender::Consensus | Contender::Program => {
                unreachable!("not a contender on Redis")
            }
            Contender::BareRedisson => {
                let $client = client::BareScripts::connect($url, lockkeeper::Layout::Redisson).await;
                $body
            }
            Contender::BarePlain => {
                let $client = client::BareScripts::connect($url, lockkeeper::Layout::Plain).await;
                $body
            }
            Contender::BareSet => {
                let $client = client::BareSet::connect($url).await;
                $body
            }
            Contender::QueuedSet => {
                let $client = client::QueuedSet(client::Tokio::default(), client::BareSet::connect($url).await);
                $body
            }
            Contender::Rslock => {
                let $client = client::Rslock::connect($url);
                $body
            }
            Contender::Tokio => {
                let $client = client::Tokio::default();
                $body
            }
            Contender::Redisson => {
                let $client = client::Lockkeeper::connect($url, lockkeeper::Layout::Redisson, true).await;
                $body
            }
            Contender::Plain => {
                let $client = client::Lockkeeper::connect($url, lockkeeper::Layout::Plain, true).await;
                $body
            }
            Contender::RedissonNoHandoff => {
                let $client = client::Lockkeeper::connect($url, lockkeeper::Layout::Redisson, false).await;
                $body
            }
            Contender::Fair => {
                let $client = client::Lockkeeper::connect($url, lockkeeper::Layout::Redisson, true)
                    .await
                    .fair();
                $body
            }
            Contender::PlainNoHandoff => {
                let $client = client::Lockkeeper::connect($url, lockkeeper::Layout::Plain, false).await;
                $body
            }
        }
    }};
}
pub(crate) use with_client;
