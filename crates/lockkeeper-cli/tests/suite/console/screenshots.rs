//! The locks of a small shop, in light mode, in dark mode and on a phone. To update the README's screenshots, run
//! `LOCKKEEPER_SCREENSHOTS=1 ./test --lanes long --features __browser-tests --test suite console::screenshots`.
//!
//! The pictures need several hosts and old holds, so the locks are written in the stored formats.

use super::fixture::{Console, execute};
use super::page::{DESK, row, visit, wait_for_text};
use lockkeeper::Keeper;
use lockkeeper_testkit::RedisServer;
use lockkeeper_testkit::browser::{Browser, Window};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const NIGHT: Window = Window { dark: true, ..DESK };
const PHONE: Window = Window {
    width: 390,
    height: 844,
    dark: false,
};

/// A process of the shop. It is connected for as long as this value exists.
struct Service {
    id: String,
    owner: String,
    connection: TcpStream,
}

impl Service {
    /// `name` is `program@host:pid`.
    async fn start(server: &RedisServer, name: &str) -> Self {
        // The server's count of `SET` commands gives each service another id.
        let id = format!("{:012x}", server.calls("set").await);
        let name = format!("{name}:lockkeeper-{id}");
        let record = format!("{name} named {}", UNIX_EPOCH.elapsed().unwrap().as_secs());
        execute(server, &["SET", &format!("lockkeeper_process:{id}"), &record]).await;

        let mut service = Self {
            owner: format!("8f0c5b1e-21a4-4be0-9cf1-{id}:8673445659311243724"),
            id,
            connection: TcpStream::connect(server.address()).await.expect("a server"),
        };
        service.send(&format!("CLIENT SETNAME {name}")).await;
        service
    }

    async fn send(&mut self, command: &str) {
        let line = format!("{command}\r\n");
        self.connection.write_all(line.as_bytes()).await.expect("a server");
        assert_ne!(self.connection.read(&mut [0; 512]).await.expect("a reply"), 0);
    }

    /// Holds a mutex since `age` seconds ago, for another `left` seconds.
    async fn holds(&self, server: &RedisServer, name: &str, age: u64, left: u64) {
        // The field `OWNER:token` records the grant, in microseconds. The console computes the hold's age from it.
        let since = now_ms() * 1_000 - age * 1_000_000 + 4_211;
        let field = format!("{}:token", self.owner);
        let grant = format!("{since} 1 {since}");
        execute(server, &["HSET", name, &self.owner, "1", &field, &grant]).await;
        execute(server, &["EXPIRE", name, &left.to_string()]).await;
    }

    /// Joins the mutex's queue, and subscribes as a waiter does. The count of `ZADD` commands gives the order.
    async fn waits_for(&mut self, server: &RedisServer, name: &str) {
        let queue = format!("lockkeeper_queue:{{{name}}}");
        let entry = format!("10000 1 {}", self.owner);
        execute(
            server,
            &["ZADD", &queue, &server.calls("zadd").await.to_string(), &entry],
        )
        .await;
        self.send(&format!("SUBSCRIBE {queue}:{}", &self.owner[..36])).await;
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock");
    now.as_millis().try_into().expect("a time")
}

/// Writes the locks, and returns the services that are still running.
async fn write_shop_locks(server: &RedisServer) -> impl Sized + use<> {
    let start = async |name| Service::start(server, name).await;
    let mut web = Vec::new();
    for name in [
        "checkout@web-1:4211",
        "checkout@web-2:3876",
        "checkout@web-3:5120",
        "checkout@web-4:2954",
    ] {
        web.push(start(name).await);
    }

    let workers = [start("billing@worker-1:912").await, start("billing@worker-2:877").await];
    let deploys = [start("deploy@ci-2:20417").await, start("deploy@ci-5:18330").await];
    let crashed = start("backup@db-1:30781").await;
    let mut backup = start("backup@db-2:28114").await;
    let importer = start("import@worker-3:1504").await;

    // A crashed holder with a waiter, and a fair mutex with a waiter.
    crashed.holds(server, "backup:nightly", 3 * 3_600, 40 * 60).await;
    backup.waits_for(server, "backup:nightly").await;
    deploys[0].holds(server, "deploy:production", 7 * 60, 300).await;
    execute(
        server,
        &["RPUSH", "redisson_lock_queue:{deploy:production}", &deploys[1].owner],
    )
    .await;

    // A mutex with three waiters.
    web[1].holds(server, "stock:sku-4471", 1, 300).await;
    for waiter in [3, 0, 2] {
        web[waiter].waits_for(server, "stock:sku-4471").await;
    }

    for (service, name, age) in [
        (&web[0], "order:58213", 3),
        (&web[2], "order:58214", 1),
        (&web[3], "order:58217", 0),
        (&workers[1], "invoice:20931", 12),
        (&workers[0], "scheduler", 4 * 86_400),
    ] {
        // The remainder only makes the rows differ.
        let left = 60 - age % 17;
        service.holds(server, name, age, left).await;
    }

    // This turns the hold of "scheduler" into a leadership.
    execute(
        server,
        &["HSET", "scheduler", "mode", "election", &workers[0].owner, "worker-1"],
    )
    .await;

    // Three readers, and a writer that waits for them.
    let expiry = (now_ms() + 300_000).to_string();
    let later = "300";
    for reader in &web[..3] {
        let hold = format!("{{prices}}:{}:rwlock_timeout:1", reader.owner);
        execute(server, &["HSET", "prices", "mode", "read", &reader.owner, "1"]).await;
        execute(server, &["SET", &hold, "1", "EX", later]).await;
    }
    execute(server, &["EXPIRE", "prices", later]).await;
    execute(
        server,
        &[
            "ZADD",
            "lockkeeper_tickets:{prices}",
            "1",
            &format!("1 {}", importer.owner),
        ],
    )
    .await;

    // A semaphore with eight available permits, and one for each worker. A permit's id ends with that of its process.
    execute(server, &["SET", "payment-gateway", "8"]).await;
    for worker in &workers {
        let permit = u128::from_str_radix(&format!("5e0c5b1e21a44be06c6b{}", worker.id), 16).expect("digits");
        let mut add = redis::cmd("ZADD");
        add.arg(("{payment-gateway}:timeout", &expiry))
            .arg(&permit.to_be_bytes()[..]);
        server.query::<()>(&add).await;
    }

    // A job that has run for 2026-10-01T09:00:00Z, and a latch.
    execute(
        server,
        &["SET", "lockkeeper_mark:{report:hourly}", "1790845200000", "EX", "2220"],
    )
    .await;

    let keeper = Keeper::connect(&server.url()).await.expect("a server");
    assert!(keeper.latch("migration:42").try_set_count(2).await.expect("a server"));
    (web, workers, deploys, backup, importer)
}

#[test(long, multi_thread)]
async fn a_shop_is_readable_by_day_at_night_and_on_a_phone() {
    let Some(browser) = Browser::open(DESK).await else {
        return;
    };
    let server = RedisServer::start();
    let console = Console::start(&server, &[]).await;
    let _services = write_shop_locks(&server).await;

    let away = tempfile::tempdir().expect("a folder");
    let folder = match std::env::var_os("LOCKKEEPER_SCREENSHOTS") {
        Some(_) => Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/screenshots")),
        None => away.path(),
    };

    let wait_for_row = async |name, text| wait_for_text(&browser, &row(name), text).await;
    for (window, file, paper) in [
        (PHONE, "console-phone.png", "rgb(245, 242, 236)"),
        (NIGHT, "console-night.png", "rgb(19, 22, 26)"),
        (DESK, "console.png", "rgb(245, 242, 236)"),
    ] {
        browser.emulate(window).await;
        visit(&browser, &console.url).await;

        wait_for_row("backup:nightly", "backup on db-1 not connected").await;
        wait_for_row("deploy:production", "deploy on ci-5").await;
        wait_for_row("prices", "import on worker-3").await;
        wait_for_row("payment-gateway", "billing on worker-1 and 1 more, 8 free").await;
        wait_for_row("report:hourly", "has run for 2026-10-01T09:00:00Z").await;

        browser.click(&format!("{} .expand", row("stock:sku-4471"))).await;
        wait_for_row("stock:sku-4471", "WAITING\ncheckout on web-4 (pid 2954)").await;

        browser.assert_fits().await;
        let background = "return getComputedStyle(document.body).backgroundColor";
        assert_eq!(browser.run(background).await, paper);
        browser.picture(&folder.join(file)).await;
    }

    browser.click(&format!("{} .unlock", row("backup:nightly"))).await;
    wait_for_text(&browser, "#unlock-holders", "backup on db-1 (pid 30781): not connected").await;
    browser.fill("#reason", "db-1 is powered off").await;
    browser.picture(&folder.join("console-unlock.png")).await;
    assert_eq!(browser.complaints().await, Vec::<String>::new());
}
