//! Users with the ACL lines that the guide and the doctor publish, on masters that have a replica.

use std::collections::HashMap;

use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisCluster, RedisFeature, RedisServer, ReplicatedGroup, acl_rules};
use redis::cmd;

use crate::fixture::remedies::{diagnose, finding};
use crate::fixture::warnings::ServerWarnings;
use crate::fixture::{HOUR, SOON};

const GUIDE: &str = include_str!("../../../../../src/guide/security.md");

/// The rules that only the confirmation needs. Behind sentinels, a keeper needs `+role` anyway.
const CONFIRMING: [&str; 9] = [
    "+role",
    "+wait",
    "+info",
    "+cluster|myid",
    "+cluster|nodes",
    "+cluster|replicas",
    "+sentinel|master",
    "+sentinel|replicas",
    "+sentinel|sentinels",
];

/// Enough names to reach each shard of the cluster.
const NAMES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    OneAddress,
    Sentinel,
    Cluster,
}

enum Servers {
    Group(ReplicatedGroup),
    Cluster(RedisCluster),
}

impl Servers {
    async fn start(shape: Shape) -> Self {
        let group = ReplicatedGroup::builder().replicas(1).down_after(HOUR);
        match shape {
            Shape::OneAddress => Self::Group(group.sentinels(0).start().await),
            Shape::Sentinel => {
                RedisFeature::SentinelUsers.require();
                Self::Group(group.start().await)
            }
            Shape::Cluster => Self::Cluster(RedisCluster::start(3, true).await),
        }
    }

    fn nodes(&self) -> Vec<&RedisServer> {
        match self {
            Self::Group(group) => group.nodes().iter().collect(),
            Self::Cluster(cluster) => cluster.nodes().collect(),
        }
    }

    fn sentinels(&self) -> &[RedisServer] {
        match self {
            Self::Group(group) => group.sentinels(),
            Self::Cluster(_) => &[],
        }
    }

    fn all(&self) -> impl Iterator<Item = &RedisServer> {
        self.nodes().into_iter().chain(self.sentinels())
    }

    /// A master and its replica.
    fn pair(&self) -> (&RedisServer, &RedisServer) {
        match self {
            Self::Group(group) => (&group.nodes()[0], &group.nodes()[1]),
            Self::Cluster(cluster) => (cluster.master(0), cluster.replica(0)),
        }
    }

    fn admin_url(&self) -> String {
        let url = match self {
            Self::Group(group) if group.sentinels().is_empty() => group.nodes()[0].url(),
            Self::Group(group) => group.url(),
            Self::Cluster(cluster) => cluster.url(),
        };
        url + "?prefix=shop:"
    }

    /// Creates the user on all servers, and returns its URL.
    async fn add_user(&self, on_nodes: &str, on_sentinels: &str) -> String {
        for node in self.nodes() {
            set_user(node, on_nodes).await;
        }
        for sentinel in self.sentinels() {
            set_user(sentinel, on_sentinels).await;
        }

        let url = self.admin_url().replace("://", "://shop:hunter2@");
        if self.sentinels().is_empty() {
            url
        } else {
            url + "&sentinel-login=shop:hunter2"
        }
    }

    /// What any node has denied, apart from the optional `CLIENT SETINFO`, which Redis 6 logs as `client`.
    async fn denied(&self) -> Vec<String> {
        let mut denied = Vec::new();
        for server in self.nodes() {
            let log: Vec<HashMap<String, redis::Value>> = server.query(cmd("ACL").arg("LOG")).await;
            let objects = log.into_iter().filter_map(|mut entry| entry.remove("object"));
            denied.extend(objects.filter_map(|object| redis::from_redis_value::<String>(object).ok()));
        }
        denied.retain(|object| !["client", "client|setinfo"].contains(&object.as_str()));
        denied
    }
}

async fn set_user(server: &RedisServer, rules: &str) {
    let rules = format!("reset on >hunter2 {rules}");
    let () = server
        .query(cmd("ACL").arg(("SETUSER", "shop", acl_rules(&rules))))
        .await;
}

/// The first `count` pieces of code that follow `text` in the guide.
fn code_after(text: &str, count: usize) -> String {
    let (_, rest) = GUIDE.split_once(text).expect(text);
    let pieces: Vec<_> = rest.split('`').skip(1).step_by(2).take(count).collect();
    pieces.join(" ").replace("\\|", "|")
}

/// The guide's example user, with the rows for this deployment.
fn guides_rules(shape: Shape) -> String {
    let (_, example) = GUIDE.split_once("ACL SETUSER shop on >PASSWORD ").unwrap();
    let mut rules = vec![example.split_once("```").unwrap().0.to_owned()];
    if shape == Shape::Cluster {
        rules.push(code_after("| a cluster |", 1));
        rules.push(code_after("| [confirmation by replicas]", 2));
        if RedisFeature::ShardedChannels.exists() {
            rules.push(code_after("| a cluster on Redis 7", 1));
        }
    }
    rules.join(" ")
}

fn guides_sentinel_rules() -> String {
    code_after("The user on the sentinels needs", 2)
}

fn without_confirming(rules: &str) -> String {
    let kept = rules.split_whitespace().filter(|rule| !CONFIRMING.contains(rule));
    kept.collect::<Vec<_>>().join(" ")
}

/// Acquires, extends and releases on each master.
async fn use_locks(keeper: &Keeper) {
    for number in 0..NAMES {
        let mutex = keeper.mutex(format!("order:{number}")).max_wait(SOON);
        let guard = mutex.lock().await.unwrap();
        guard.extend(HOUR).await.unwrap();
        guard.unlock().await.unwrap();
    }
}

#[test(timed = [Shape::OneAddress, Shape::Sentinel, Shape::Cluster], multi_thread)]
async fn the_published_users_confirm_without_a_warning(shape: Shape) {
    let servers = Servers::start(shape).await;
    let (master, replica) = servers.pair();
    let warnings = ServerWarnings::about(servers.all().map(RedisServer::address));
    let doctors_rules = diagnose(&servers.admin_url()).await.remove(0).acl_rule.unwrap();

    for rules in [guides_rules(shape), doctors_rules] {
        let url = servers.add_user(&rules, &guides_sentinel_rules()).await;
        let keeper = Keeper::connect(&url).await.unwrap();

        let waits = master.calls("wait").await;
        use_locks(&keeper).await;
        assert!(master.calls("wait").await > waits, "{rules}");

        // Only now does the keeper ask the voters.
        replica.freeze();
        use_locks(&keeper).await;
        replica.thaw();

        keeper.close().await;
        assert_eq!(warnings.lines(), [""; 0], "{rules}");
        assert_eq!(servers.denied().await, [""; 0], "{rules}");
    }

    let url = servers.add_user(&guides_rules(shape), &guides_sentinel_rules()).await;
    assert_eq!(finding(&url, "cannot-confirm").await, None);
}

#[test(timed = [Shape::OneAddress, Shape::Sentinel, Shape::Cluster], multi_thread)]
async fn a_user_without_the_confirming_commands_locks_with_one_warning(shape: Shape) {
    let servers = Servers::start(shape).await;
    let (master, replica) = servers.pair();
    let warnings = ServerWarnings::about(servers.all().map(RedisServer::address));

    let mut rules = without_confirming(&guides_rules(shape));
    if shape == Shape::Sentinel {
        rules.push_str(" +role");
    }
    let sentinel_rules = without_confirming(&guides_sentinel_rules());
    let url = servers.add_user(&rules, &sentinel_rules).await;
    let keeper = Keeper::connect(&url).await.unwrap();

    use_locks(&keeper).await;
    replica.freeze();
    use_locks(&keeper).await;
    replica.thaw();

    // Each new connection sends the commands again.
    let () = master.query(cmd("CLIENT").arg(("KILL", "USER", "shop"))).await;
    use_locks(&keeper).await;
    keeper.close().await;

    let lines = warnings.lines();
    assert_eq!(lines.len(), 1, "{lines:#?}");
    assert!(lines[0].contains("cannot wait for replicas"), "{lines:#?}");
    assert!(finding(&url, "cannot-confirm").await.is_some());
}
