//! Builds locks whose state is known, and compares each view of the CLI and the console with that state.

use std::any::Any;
use std::time::Duration;

use lockkeeper::{Keeper, Layout, Lease};
use lockkeeper_testkit::{RedisServer, Relay, ReplicatedGroup, independent_masters, wait_until};
use serde_json::Value;

use super::fixture::{Console, TIMEOUT, execute, exists, holder, run, text};
use super::watching::{next_change, start_watch};
use crate::terminal::Terminal;

const CLIENTS: usize = 30;
/// Client `n` has a lease of `n + 1` times this, so that a time shows to which holder it belongs.
const LEASE_STEP_SECS: u64 = 1_000;
/// The most holders that a table lists for one lock.
const LISTED: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Mutex,
    Plain,
    Fair,
    Election,
    Writer,
    Readers,
    Semaphore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Connected,
    Disconnected,
    Expired,
}

/// The true state of one lock.
#[derive(Debug)]
struct KnownLock {
    name: String,
    kind: Kind,
    /// The numbers of the clients that hold it.
    holders: std::ops::Range<usize>,
}

/// What a view shows of one holder.
#[derive(Debug)]
struct ShownHolder {
    description: String,
    left_secs: Option<u64>,
}

/// Every second client crashes.
fn crashes(client: usize) -> bool {
    client % 2 == 1
}

impl KnownLock {
    /// Each kind with each number of holders that it can have. A single holder is once alive and once dead.
    fn all() -> Vec<Self> {
        use Kind::{Election, Fair, Mutex, Plain, Readers, Semaphore, Writer};

        let mut locks = Vec::new();
        for kind in [Mutex, Plain, Fair, Election, Writer, Readers, Semaphore] {
            let mut rows = vec![0..0, 0..1, 1..2];
            if matches!(kind, Readers | Semaphore) {
                rows.extend([0..2, 0..4, 0..5, 0..CLIENTS]);
            }
            for holders in rows {
                let name = format!("k{}", locks.len());
                locks.push(Self { name, kind, holders });
            }
        }
        locks
    }

    /// Of the readers that crash, every second one has expired, if another reader keeps the lock.
    fn fate_of(&self, client: usize) -> Fate {
        if self.kind == Kind::Readers && self.holders.len() > 1 && client % 4 == 1 {
            Fate::Expired
        } else if crashes(client) {
            Fate::Disconnected
        } else {
            Fate::Connected
        }
    }

    /// A semaphore has as many permits as holders, but at least one. Other kinds have no permits.
    fn available(&self) -> Option<usize> {
        (self.kind == Kind::Semaphore).then_some(usize::from(self.holders.is_empty()))
    }

    /// Whether the server has a key for it.
    fn is_stored(&self) -> bool {
        !self.holders.is_empty() || self.kind == Kind::Semaphore
    }

    async fn acquire(&self, keeper: &Keeper, client: usize) -> Box<dyn Any> {
        let name = &self.name;
        // untimed: the shortest lease is one step, which is far longer than the test.
        let lease = Lease::fixed(Duration::from_secs(LEASE_STEP_SECS * (client as u64 + 1)));
        let permits = self.holders.len().max(1).try_into().unwrap();
        match self.kind {
            Kind::Mutex => Box::new(keeper.mutex(name).lease(lease).lock().await.unwrap()),
            Kind::Plain => Box::new(
                keeper
                    .mutex(name)
                    .layout(Layout::Plain)
                    .lease(lease)
                    .lock()
                    .await
                    .unwrap(),
            ),
            Kind::Fair => Box::new(keeper.fair_mutex(name).lease(lease).lock().await.unwrap()),
            Kind::Election => Box::new(keeper.election(name).lease(lease).campaign().await.unwrap()),
            Kind::Writer => Box::new(keeper.rwlock(name).lease(lease).write().await.unwrap()),
            Kind::Readers => Box::new(keeper.rwlock(name).lease(lease).read().await.unwrap()),
            Kind::Semaphore => Box::new(
                keeper
                    .semaphore(name)
                    .permits(permits)
                    .lease(lease)
                    .acquire()
                    .await
                    .unwrap(),
            ),
        }
    }

    /// Removes the keys that hold the leases of the expired readers, as the server would.
    async fn expire_readers(&self, server: &RedisServer, keeper: &Keeper) {
        for reader in keeper.inspect(&self.name).await.unwrap().holders {
            if self.fate_of(client_in(&reader.to_string())) == Fate::Expired {
                let key = format!("{{{}}}:{}:rwlock_timeout:1", self.name, reader.owner);
                execute(server, &["DEL", &key]).await;
            }
        }
    }

    /// Asserts that a view lists `count` distinct holders, each with its own fate and time, and the expired ones last.
    #[track_caller]
    fn assert_shown(&self, shown: &[ShownHolder], count: usize) {
        let mut clients: Vec<_> = shown.iter().map(|holder| client_in(&holder.description)).collect();
        for (holder, &client) in shown.iter().zip(&clients) {
            let fate = self.fate_of(client);
            let said = [", connected", ", not connected", ", expired"].map(|words| holder.description.contains(words));
            let expected = [Fate::Connected, Fate::Disconnected, Fate::Expired].map(|other| other == fate);
            assert_eq!(said, expected, "{self:?}: {holder:?}");

            let lease_steps = holder.left_secs.map(|left| left.div_ceil(LEASE_STEP_SECS));
            let expected = (fate != Fate::Expired).then_some(client as u64 + 1);
            assert_eq!(lease_steps, expected, "{self:?}: {holder:?}");
        }

        let is_expired = |client: &usize| self.fate_of(*client) == Fate::Expired;
        let live = self.holders.clone().filter(|client| !is_expired(client)).count();
        assert!(!clients.iter().take(live).any(is_expired), "{self:?}: {shown:?}");

        clients.sort_unstable();
        clients.dedup();
        assert_eq!(clients.len(), count, "{self:?}: {shown:?}");
        assert!(clients.iter().all(|client| self.holders.contains(client)), "{shown:?}");
    }

    #[track_caller]
    fn assert_json(&self, lock: &Value) {
        let state = if self.holders.is_empty() { "free" } else { "held" };
        assert_eq!(lock["state"], state, "{self:?}: {lock}");
        assert_eq!(lock["counts"]["available"], Value::from(self.available()), "{lock}");

        let holders = lock["holders"].as_array().unwrap();
        self.assert_shown(
            &holders.iter().map(holder_in_json).collect::<Vec<_>>(),
            self.holders.len(),
        );
    }

    #[track_caller]
    fn assert_table(&self, table: &str) {
        let entries = entries_in_table(table, &self.name);
        let (holders, others): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|entry| entry.description.starts_with("client-"));
        self.assert_shown(&holders, self.holders.len().min(LISTED));

        let mut expected = Vec::new();
        if let more @ 1.. = self.holders.len().saturating_sub(LISTED) {
            expected.push(format!("and {more} more"));
        }
        if let Some(available) = self.available() {
            expected.extend([
                format!("{} acquired", self.holders.len()),
                format!("{available} available"),
            ]);
        }
        let others: Vec<_> = others.into_iter().map(|entry| entry.description).collect();
        assert_eq!(others, expected, "{self:?}\n{table}");
    }
}

/// The number of the client that a holder's description names.
fn client_in(description: &str) -> usize {
    description["client-".len()..][..2].parse().unwrap()
}

fn holder_in_json(holder: &Value) -> ShownHolder {
    let mut description = holder["process"]["program"].as_str().unwrap().to_owned();
    match holder["connected"].as_bool() {
        Some(true) => description += ", connected",
        Some(false) => description += ", not connected",
        None => {}
    }
    if holder["expired"] == true {
        description += ", expired";
    }

    let left_ms = holder["ttl_ms"].as_u64().filter(|left| *left > 0);
    let left_secs = left_ms.map(|left| left / 1_000);
    ShownHolder { description, left_secs }
}

/// The holders in the text of `show`, which has a line `holder` and a line `owner` for each.
fn holders_in_text(text: &str) -> Vec<ShownHolder> {
    let lines = |label| text.lines().filter_map(move |line| line.strip_prefix(label));
    let holders = lines("  holder  ")
        .zip(lines("  owner   "))
        .map(|(holder, owner)| ShownHolder {
            description: holder.to_owned(),
            left_secs: owner
                .rsplit(' ')
                .nth(2)
                .and_then(|time| time.split_once('.')?.0.parse().ok()),
        });
    holders.collect()
}

/// The entries in the column "held by" of one lock, each with the time that stands beside its first line.
fn entries_in_table(table: &str, name: &str) -> Vec<ShownHolder> {
    let header = table.lines().next().unwrap();
    let name_end = header.find("kind").unwrap();
    let start = header.find("held by").unwrap();
    let end = header.find("left").unwrap() + "left".len();

    let lines = table.lines().map(|line| format!("{line:end$}"));
    let mut lines = lines.skip_while(|line| line[..name_end].trim() != name);
    let first = lines.next();
    let lines = first
        .into_iter()
        .chain(lines.take_while(|line| line[..name_end].trim().is_empty()));

    let mut entries: Vec<ShownHolder> = Vec::new();
    for line in lines {
        // The column "left" is aligned to the right.
        let cells = &line[start..end];
        let (text, left_secs) = match cells.strip_suffix(" s").and_then(|rest| rest.rsplit_once(' ')) {
            Some((text, left)) => (text.trim(), left.parse().ok()),
            None => (cells.trim_end_matches("expired").trim(), None),
        };

        let is_count = text.ends_with(" more") || text.ends_with(" acquired") || text.ends_with(" available");
        if text.starts_with("client-") || is_count {
            let description = text.to_owned();
            entries.push(ShownHolder { description, left_secs });
        } else if let Some(entry) = entries.last_mut() {
            assert_eq!(left_secs, None, "a time beside a wrapped line\n{table}");
            entry.description = format!("{} {text}", entry.description).trim().to_owned();
        }
    }
    entries
}

/// Creates the locks, and lets the clients that crash lose their connections. Returns what keeps that state.
async fn build(server: &RedisServer, locks: &[KnownLock]) -> Vec<Box<dyn Any>> {
    let relay = Relay::start(server.address());
    let mut keepers = Vec::new();
    for client in 0..CLIENTS {
        let address = if crashes(client) {
            relay.address()
        } else {
            server.address()
        };
        let url = format!("redis://{address}?client-name=client-{client:02}&connect-timeout=20s");
        keepers.push(Keeper::connect(&url).await.unwrap());
    }

    let mut kept = Vec::new();
    for lock in locks {
        drop(lock.acquire(&keepers[0], 0).await);
        for client in lock.holders.clone() {
            kept.push(lock.acquire(&keepers[client], client).await);
        }
        wait_until("each holder is named", TIMEOUT, async || {
            let holders = keepers[0].inspect(&lock.name).await.unwrap().holders;
            holders.len() == lock.holders.len() && holders.iter().all(|holder| holder.process.is_some())
        })
        .await;
        lock.expire_readers(server, &keepers[0]).await;
    }

    relay.refuse_connections(usize::MAX);
    relay.cut();
    wait_until("the crashes", TIMEOUT, async || {
        let clients: String = server.query(redis::cmd("CLIENT").arg("LIST")).await;
        (0..CLIENTS).all(|client| clients.contains(&format!("client-{client:02}")) != crashes(client))
    })
    .await;

    // The relay goes last, so that the guards' releases fail at once.
    kept.push(Box::new((keepers, relay)));
    kept
}

#[test(wire, multi_thread)]
async fn each_view_agrees_with_the_known_state() {
    let server = RedisServer::start();
    let url = server.url();
    let locks = KnownLock::all();
    let _state = build(&server, &locks).await;
    let stored: Vec<_> = locks.iter().filter(|lock| lock.is_stored()).collect();
    let total = format!("{} in total", stored.len());
    let output = |words: &[&str]| text(&run(&url, words).stdout);

    for lock in &locks {
        lock.assert_json(&serde_json::from_str(&output(&["show", "--json", &lock.name])).unwrap());
        lock.assert_shown(&holders_in_text(&output(&["show", &lock.name])), lock.holders.len());
    }

    let terminal = Terminal::open();
    let _ls = terminal.start(&url, &["ls"]);
    let mut watch = start_watch(&url, &[]);
    let mut watched = String::new();
    while !watched.contains(" in total") {
        watched += &(watch.next_line(TIMEOUT).await.unwrap() + "\n");
    }
    for table in [output(&["ls"]), terminal.wait_for_text(&total).await, watched] {
        assert!(table.contains(&total), "{table}");
        for lock in &stored {
            lock.assert_table(&table);
        }
    }

    let listed = output(&["ls", "--json"]);
    let listed = listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut watch = start_watch(&url, &["--json"]);
    let mut watched = Vec::new();
    for _ in &stored {
        watched.push(next_change(&mut watch).await.1);
    }
    let page = Console::start(&server, &[]).await.get("/api/locks").json();
    for list in [&listed, &watched, page["locks"].as_array().unwrap()] {
        assert_eq!(list.len(), stored.len());
        for lock in &stored {
            lock.assert_json(list.iter().find(|found| found["name"] == *lock.name).unwrap());
        }
    }

    let has_alarm = |lock: &&KnownLock| {
        lock.holders
            .clone()
            .any(|client| lock.fate_of(client) == Fate::Disconnected)
    };
    assert_eq!(page["totals"]["disconnected"], locks.iter().filter(has_alarm).count());
}

#[test(stores, multi_thread)]
async fn a_replica_does_not_know_whether_a_holder_is_connected() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let _holder = holder(&group.nodes()[0], &[], "job").await;

    let shown = wait_until("the holder's process", TIMEOUT, async || {
        let shown = text(&run(&group.nodes()[1].url(), &["show", "job"]).stdout);
        if shown.contains("(pid ") { Ok(shown) } else { Err(shown) }
    })
    .await;

    assert!(shown.contains("connection unknown"), "{shown}");
}

#[test(wire, multi_thread)]
async fn unlock_says_that_it_takes_a_name() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let _guard = keeper.mutex("job:1").lock().await.unwrap();
    let owner = keeper.inspect("job:1").await.unwrap().holders.remove(0).owner;

    for (argument, has_hint) in [(&*owner, true), ("job:*", true), ("job:1", false)] {
        let output = run(&server.url(), &["unlock", "--force", argument]);

        assert_eq!(text(&output.stderr).contains("takes one name"), has_hint, "{output:?}");
        assert_eq!(exists(&server, "job:1").await, has_hint);
    }
}

#[test(stores, multi_thread)]
async fn unlock_does_not_claim_a_key_that_stays_on_one_node() {
    let (nodes, url) = independent_masters(3);
    execute(&nodes[0], &["SET", "job", "abc", "PX", "600000"]).await;

    let output = run(&url, &["unlock", "--force", "--foreign", "job"]);

    assert_eq!(text(&output.stdout), "job was already free\n", "{output:?}");
    assert!(exists(&nodes[0], "job").await);
}

#[test(wire, multi_thread)]
async fn run_on_a_semaphore_suggests_a_permit() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let _permit = keeper.semaphore("pool").permits(2).acquire().await.unwrap();
    let run_as = |kind| run(&server.url(), &["run", "--as", kind, "pool", "--", "true"]);

    for kind in ["mutex", "fair", "read", "write"] {
        let error = text(&run_as(kind).stderr);
        assert!(error.contains("run --as permit"), "{kind}: {error}");
    }
    assert!(run_as("permit").status.success());
}
