//! How much a keeper stores on the servers, and what is left after it.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Refusal};
use lockkeeper_testkit::{Ensemble, Store, wait_until};
use tokio::sync::OnceCell;
use zookeeper_client::{Acls, Client, CreateMode};

use super::PATIENCE;

super::on_both_stores!(a_later_keeper_sweeps_what_has_ended_and_nothing_else);

/// A path on a ZooKeeper that never deletes a container by itself, and a plain client for looking at it.
struct Tree {
    ensemble: &'static Ensemble,
    root: String,
    client: Client,
}

impl Tree {
    async fn new() -> Self {
        static SERVER: OnceCell<Ensemble> = OnceCell::const_new();
        let builder = Ensemble::builder(Store::ZooKeeper).option("-Dznode.container.checkIntervalMs", 36_000_000);
        let ensemble = SERVER.get_or_init(|| builder.start()).await;
        let connector = Client::connector().with_session_timeout(PATIENCE);
        Self {
            ensemble,
            root: ensemble.fresh_root(),
            client: connector.connect(&ensemble.address(0).to_string()).await.unwrap(),
        }
    }

    async fn keeper(&self, members: &str) -> Keeper {
        let url = format!("{members}{}?response-limit=2s&connect-limit=30s", self.root);
        Keeper::builder()
            .record_process(false)
            .unreachable_after(PATIENCE)
            .connect(&url)
            .await
            .unwrap()
    }

    async fn names(&self) -> Vec<String> {
        let mut names = self.client.list_children(&self.root).await.unwrap_or_default();
        names.sort();
        names
    }

    async fn has_only(&self, expected: &[&str]) {
        wait_until("the clean-up", PATIENCE, async || {
            let names = self.names().await;
            if names == expected { Ok(()) } else { Err(names) }
        })
        .await;
    }

    /// The paths of all entries.
    async fn entries(&self) -> Vec<String> {
        let below = async |name| {
            let parent = format!("{}/{name}", self.root);
            let children = self.client.list_children(&parent).await.unwrap_or_default();
            Vec::from_iter(children.iter().map(|child| format!("{parent}/{child}")))
        };
        join_all(self.names().await.into_iter().map(below)).await.concat()
    }
}

/// Fifty names whose entries take about 30,000 bytes.
fn long_names(group: usize) -> impl Iterator<Item = String> {
    (0..50).map(move |member| format!("{group:0250}{member:0250}"))
}

#[track_caller]
fn assert_session_full(error: &Error) {
    assert!(
        matches!(
            error,
            Error::Refused {
                refusal: Refusal::SessionFull,
                ..
            }
        ),
        "{error:?}"
    );
    assert!(error.to_string().contains("more keepers"), "{error}");
}

/// No reply arrives until all calls have started, so the keeper must also count what it has only sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_on_zookeeper_stays_far_below_what_the_servers_can_close() {
    let tree = Tree::new().await;
    let relay = tree.ensemble.relay(0);
    let keeper = tree.keeper(&tree.ensemble.url_of(&[relay.address()])).await;
    let lock = async |group| keeper.multi_mutex(long_names(group)).lock().await;
    lock(0).await.unwrap().unlock().await.unwrap();
    relay.hold_replies();
    let (mut results, ()) = tokio::join!(join_all((1..45).map(lock)), async {
        wait_until("the first replies", PATIENCE, async || relay.held_bytes() > 0).await;
        relay.release();
    });
    // A call that was slow enough to be sent again may have left room.
    for group in 100..140 {
        results.push(lock(group).await);
        if results.last().is_some_and(Result::is_err) {
            break;
        }
    }
    let entries = tree.entries().await;
    let bytes: usize = entries.iter().map(|path| path.len() + 4).sum();
    assert!((900_000..=1_000_000).contains(&bytes), "{bytes}");
    let (mut guards, errors): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    errors
        .into_iter()
        .for_each(|error| assert_session_full(&error.unwrap_err()));
    let permits = keeper.semaphore("s".repeat(500)).permits(100);
    assert_session_full(&permits.acquire_many(100).await.unwrap_err());

    // A release makes room at once.
    guards.pop().unwrap().unwrap().unlock().await.unwrap();
    let _guard = lock(50).await.unwrap();
    assert_session_full(&lock(51).await.unwrap_err());

    // So do nodes that another client deletes, once the keeper has counted again.
    join_all(entries[..150].iter().map(|path| tree.client.delete(path, None))).await;
    wait_until("room in the session", PATIENCE, async || lock(51).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_deletes_the_containers_that_it_has_emptied_and_no_other_parent() {
    let tree = Tree::new().await;
    for (name, mode) in [("curator", CreateMode::Container), ("kazoo", CreateMode::Persistent)] {
        let (path, options) = (format!("{}/{name}", tree.root), mode.with_acls(Acls::anyone_all()));
        let root = CreateMode::Persistent.with_acls(Acls::anyone_all());
        tree.client.mkdir(&tree.root, &root).await.unwrap();
        tree.client.create(&path, &[], &options).await.unwrap();
    }
    let (keeper, other) = (
        tree.keeper(&tree.ensemble.url()).await,
        tree.keeper(&tree.ensemble.url()).await,
    );
    let use_once = async |name: String| keeper.mutex(name).lock().await.unwrap().unlock().await.unwrap();
    let names = (0..300).map(|number| format!("row{number}"));
    join_all(
        names
            .chain(["curator", "kazoo", "held"].map(String::from))
            .map(use_once),
    )
    .await;
    let guard = other.mutex("held").lock().await.unwrap();
    let semaphore = keeper.semaphore("permits").permits(1);
    semaphore.acquire().await.unwrap().unlock().await.unwrap();
    semaphore.remove().await.unwrap();
    keeper.latch("latch").try_set_count(1).await.unwrap();
    keeper.latch("latch").count_down().await.unwrap();
    tree.has_only(&["curator", "held", "kazoo"]).await;

    // The last user deletes a container, even if it closes right after its release.
    drop(guard);
    other.close().await;
    assert_eq!(tree.names().await, ["curator", "kazoo"]);
}

async fn a_later_keeper_sweeps_what_has_ended_and_nothing_else(store: Store) {
    let tree = match store {
        Store::Etcd => None,
        Store::ZooKeeper => Some(Tree::new().await),
    };
    let (ensemble, root) = if let Some(tree) = &tree {
        let (path, options) = (
            format!("{}/foreign", tree.root),
            CreateMode::Persistent.with_acls(Acls::anyone_all()),
        );
        tree.client.mkdir(&path, &options).await.unwrap();
        (tree.ensemble, tree.root.clone())
    } else {
        let ensemble = Ensemble::shared(store).await;
        let root = ensemble.fresh_root();
        let put = ensemble
            .etcdctl()
            .args(["put", &format!("{root}/foreign/key"), "value"])
            .output();
        assert!(put.unwrap().status.success());
        (ensemble, root)
    };
    // A keeper's own listing would remove expired records.
    let names = async || {
        if let Some(tree) = &tree {
            return tree.names().await;
        }
        let prefix = format!("{root}/");
        let listed = ensemble
            .etcdctl()
            .args(["get", "--prefix", "--keys-only", &prefix])
            .output();
        let keys = String::from_utf8(listed.unwrap().stdout).unwrap();
        let name_of = |key: &str| Some(key.strip_prefix(&prefix)?.split_once('/')?.0.to_owned());
        keys.lines().filter_map(name_of).collect::<Vec<_>>()
    };
    let connect = async |session_timeout: &str, records_process: bool| {
        let url = format!(
            "{}{root}?connect-limit=30s&session-timeout={session_timeout}",
            ensemble.url()
        );
        Keeper::builder()
            .record_process(records_process)
            .connect(&url)
            .await
            .unwrap()
    };

    // On ZooKeeper, the record of this process leaves an empty container.
    let (earlier, holder) = (connect("5m", true).await, connect("5m", false).await);
    let guard = holder.mutex("held").lock().await.unwrap();
    earlier.semaphore("declared").try_set_permits(1).await.unwrap();
    for (job, semaphore, seconds) in [("running", "lasting", 3_600), ("ended", "expired", 2)] {
        let length = Duration::from_secs(seconds);
        earlier
            .semaphore(semaphore)
            .try_set_permits_for(1, length)
            .await
            .unwrap();
        drop(
            earlier
                .job_lock(job)
                .at_least(length)
                .try_start()
                .await
                .unwrap()
                .unwrap(),
        );
    }
    earlier.close().await;

    let later = connect("4s", false).await;
    wait_until("the sweep", PATIENCE, async || {
        // This also replaces a session that a slow machine has lost.
        drop(later.latch("latch").try_set_count(1).await);
        let mut names = names().await;
        names.dedup();
        let expected = ["declared", "foreign", "held", "lasting", "latch", "running"];
        if names == expected { Ok(()) } else { Err(names) }
    })
    .await;
    assert!(holder.inspect("running").await.unwrap().cooldown.is_some());
    guard.unlock().await.unwrap();
}
