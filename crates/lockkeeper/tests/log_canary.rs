//! Logs contain what an operator needs, and no secrets.
//!
//! This is a separate binary with one test, because it installs the global log subscriber.

#[macro_use]
extern crate lockkeeper_testkit;

#[path = "suite/fixture/events.rs"]
mod events;

use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Credentials, Keeper};
use lockkeeper_testkit::{RedisServer, free_address, wait_until};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::FmtSpan;

/// Everything that has been logged so far.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Lines {
    fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }

    async fn wait_for(&self, event: &str) {
        wait_until(event, Duration::from_secs(15), async || self.text().contains(event)).await;
    }
}

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Lines {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

/// A fair mutex has a channel for each waiter, named after its owner id. The server refuses the subscription.
async fn provoke_a_refused_subscription(lines: &Lines, owners: &mut Vec<String>) {
    let server = RedisServer::builder()
        .user("deaf", "on nopass ~* +@all -subscribe")
        .start();
    let address = server.address();
    let holder = Keeper::connect(&format!("redis://{address}")).await.unwrap();
    let waiter = Keeper::connect(&format!("redis://deaf:x@{address}")).await.unwrap();

    let guard = holder.fair_mutex("queued").lock().await.unwrap();
    owners.push(guard.owner().to_owned());

    let mutex = waiter.fair_mutex("queued");
    let (next, ()) = tokio::join!(mutex.lock(), async {
        lines.wait_for("waiting without a confirmed subscription").await;
        drop(guard);
    });
    owners.push(next.unwrap().owner().to_owned());
}

/// Lazy keepers log why they are not connected, but not their credentials.
async fn check_logs_of_lazy_connects(lines: &Lines) {
    let server = RedisServer::start();
    server.kill();

    // The short form of the loopback address counts as another machine.
    let url = format!("redis://127.1:{}", server.address().port());
    let _anonymous = Keeper::connect_lazy(&url).unwrap();
    lines.wait_for("not connected yet").await;

    server.restart_empty();
    lines.wait_for("connected after failed attempts").await;

    let builder = Keeper::builder().credentials(|_| async { Ok(Credentials::password("hunter2").user("hunter3")) });
    let refused = builder.clone().connect_lazy(&url).unwrap();
    lines.wait_for("cannot connect").await;

    let text = format!("{} {builder:?} {refused:?}", lines.text());
    assert!(!text.contains("hunter"), "{text}");
    for once in ["connecting without a password", "not connected yet"] {
        assert_eq!(text.matches(once).count(), 1, "{text}");
    }
}

/// A keeper warns of a replica once, however many calls meet it.
async fn check_warning_of_a_replica(lines: &Lines) {
    let replica = RedisServer::start();
    let () = replica
        .query(redis::cmd("REPLICAOF").arg("127.0.0.1").arg(free_address().port()))
        .await;
    let keeper = Keeper::connect(&replica.url()).await.unwrap();

    for _ in 0..3 {
        keeper.force_unlock("a").await.unwrap_err();
    }

    let text = lines.text();
    let warnings = text
        .lines()
        .filter(|line| line.contains("WARN") && line.contains("redis+sentinel://"));
    assert_eq!(warnings.count(), 1, "{text}");
}

fn in_a_runtime<T>(work: impl AsyncFnOnce() -> T) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(work())
}

#[test(wire)]
fn owner_ids_and_control_characters_never_reach_a_log() {
    let lines = Lines::default();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing_subscriber::filter::LevelFilter::TRACE)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(lines.clone())
        .finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();

    let mut owners = Vec::new();
    in_a_runtime(async || {
        events::exercise_the_library(&Keeper::embedded(), &mut owners).await;
        provoke_a_refused_subscription(&lines, &mut owners).await;
        check_logs_of_lazy_connects(&lines).await;
        check_warning_of_a_replica(&lines).await;
    });

    let text = lines.text();
    for word in [
        "lock acquired",
        "lock released",
        "lock not acquired",
        "lock lost",
        "token=",
        "outcome=\"acquired\"",
        "outcome=\"busy\"",
        "outcome=\"timed_out\"",
        "reason=\"deadline\"",
    ] {
        assert!(text.contains(word), "no {word} in:\n{text}");
    }

    // Three owner ids come from `exercise_the_library`, and two from the refused subscription.
    assert_eq!(owners.len(), 5);
    for owner in &owners {
        let (uuid, number) = owner.split_once(':').unwrap();
        assert!(!text.contains(number), "an owner id in:\n{text}");
        assert!(!text.contains(uuid), "an owner id in:\n{text}");
    }

    // The name of one lock contains a line break, followed by this word.
    assert!(
        !text.lines().any(|line| line.starts_with("FORGED")),
        "a forged line in:\n{text}"
    );
}

use lockkeeper_testkit::lanes::main;
