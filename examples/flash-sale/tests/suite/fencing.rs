//! Freezes a holder until it has lost its lock, and tests what happens to its late write.
//!
//! The last test checks the conditions of a write directly on the database.

use crate::fixture::{Answer, SOON, ask, buy, metrics_of, sale_of_current, start_process};
use flash_sale::sale::TICKET;
use flash_sale::stock::{Condition, Stock, sqlite_url};
use lockkeeper::Keeper;
use lockkeeper_testkit::{PostgresServer, RedisServer, wait_until};

/// How the frozen holder loses its lock.
#[derive(Clone, Copy, PartialEq)]
enum Loss {
    /// The test unlocks by force, long before the lease ends.
    ForcedUnlock,
    /// A short lease expires.
    Expiry,
}

#[test(timed)]
async fn the_late_write_of_a_frozen_holder_is_refused() {
    // The holder would learn of the forced unlock only at its next renewal, so it writes.
    let late = resume_after_another_sale(Loss::ForcedUnlock).await;
    late.assert_problem(503, "fenced-off");
}

#[test(long)]
async fn a_holder_that_is_frozen_past_its_lease_does_not_write() {
    let late = resume_after_another_sale(Loss::Expiry).await;
    late.assert_problem(503, "lock-lost");
}

/// Freezes a holder until another instance has sold a ticket, and returns the frozen holder's response.
async fn resume_after_another_sale(loss: Loss) -> Answer {
    let redis = RedisServer::start();
    let folder = tempfile::tempdir().expect("a folder");
    let database = sqlite_url(&folder.path().join("stock.db")).expect("text");
    let url = redis.url();

    // The slow instance pauses for three seconds between its read and its write.
    let lease = match loss {
        Loss::ForcedUnlock => "10m",
        Loss::Expiry => "500ms",
    };
    let shared = ["--locks", &url, "--database", &database, "--stock", "10"];
    let (mut slow, slow_at) = start_process(&[&shared[..], &["--lease", lease, "--think", "3s"]].concat()).await;
    let (_quick, quick_at) = start_process(&shared).await;
    let stock = Stock::open(Some(&database)).await.expect("the stock");
    let keeper = Keeper::connect(&url).await.expect("a keeper");

    let buying = tokio::spawn(async move { buy(slow_at, "fenced").await });
    // Check the holder's own metrics. If it were frozen before it had seen the grant, it would just acquire again.
    let metrics = metrics_of(&mut slow).await;
    wait_until("the slow instance holds the lock", SOON, async || {
        let text = ask(metrics, "GET", "/metrics", None).await.text;
        text.lines().any(|line| line == "flash_sale_served 1")
    })
    .await;

    let held = keeper.inspect("lock:ticket:fenced").await.expect("an answer");
    slow.freeze();
    let books = stock.books(TICKET).await.expect("the books");
    assert_eq!(books.sold, 0, "frozen before its write");

    if loss == Loss::ForcedUnlock {
        assert!(keeper.force_unlock("lock:ticket:fenced").await.expect("an answer"));
    }
    let bought = buy(quick_at, "fenced").await;
    assert_eq!(bought.status, 200, "{bought:?}");
    let token = bought.json()["token"].as_i64();
    assert!(token > held.token.map(i64::from), "tokens rise");

    // The database has only the quick instance's sale, even after the slow one has resumed.
    slow.thaw();
    let late = buying.await.expect("no panic");
    let snapshot = stock.read(TICKET).await.expect("an answer").expect("for sale");
    assert_eq!(snapshot.left, 9);
    assert_eq!(stock.highest_token(TICKET).await.ok(), token);
    assert_eq!(stock.books(TICKET).await.expect("the books").sold, 1);
    late
}

#[test(long)]
async fn postgres_ends_the_transaction_of_a_frozen_holder_whose_session_expires() {
    let server = PostgresServer::start().await;
    // The resumed holder knows from its clock that the lock is lost.
    let locks = server.url();
    let late = resume_in_a_transaction(&server, &locks, Loss::Expiry).await;
    late.assert_problem(503, "lock-lost");
}

#[test(long)]
async fn the_commit_of_a_frozen_holder_fails_with_locks_on_postgres() {
    let server = PostgresServer::start().await;
    let locks = server.url();
    let late = resume_in_a_transaction(&server, &locks, Loss::ForcedUnlock).await;

    // The keeper watches its entry, and may see the forced unlock before the database's reply arrives.
    let has_noticed = late.json()["type"] == "/problems/lock-lost";
    late.assert_problem(503, if has_noticed { "lock-lost" } else { "fenced-off" });
}

#[test(long)]
async fn the_commit_of_a_frozen_holder_fails_with_locks_on_redis() {
    let server = PostgresServer::start().await;
    let redis = RedisServer::start();
    let late = resume_in_a_transaction(&server, &redis.url(), Loss::ForcedUnlock).await;
    late.assert_problem(503, "fenced-off");
}

/// Freezes a holder that has read the last ticket, until another instance has sold it. Returns the holder's response.
async fn resume_in_a_transaction(server: &PostgresServer, locks: &str, loss: Loss) -> Answer {
    let database = server.url();
    let lease = match loss {
        Loss::ForcedUnlock => "--lease=10m",
        Loss::Expiry => "--lease=4s",
    };
    let timeouts = [lease, "--wait=1m", "--max-hold=10m", "--request-timeout=10m"];
    let shared = [&["--locks", locks, "--database", &database, "--stock=1"], &timeouts[..]].concat();

    let (slow, slow_at) = start_process(&[&shared[..], &["--think=3s"]].concat()).await;
    let (_quick, quick_at) = start_process(&shared).await;

    // Freeze the slow instance while it pauses in its transaction, after it has read the stock.
    let buying = tokio::spawn(async move { buy(slow_at, "fenced").await });
    let open =
        "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction' AND query ~ 'select remaining'";
    server.wait_for_rows(open, &["1"]).await;
    slow.freeze();

    if loss == Loss::ForcedUnlock {
        let keeper = Keeper::connect(locks).await.expect("a keeper");
        assert!(keeper.force_unlock("lock:ticket:fenced").await.expect("an answer"));
    }
    let bought = tokio::time::timeout(SOON, buy(quick_at, "fenced")).await;
    let bought = bought.expect("the server ends the frozen transaction");
    assert_eq!(bought.status, 200, "{bought:?}");

    slow.thaw();
    let late = buying.await.expect("no panic");

    // No ticket is left. The only sale and the fence both have the quick instance's token.
    let token = bought.json()["token"].to_string();
    let rows = "SELECT remaining FROM ticket_stock; SELECT token FROM ticket_sale; SELECT token FROM lockkeeper.fence";
    assert_eq!(server.sql(rows).await, ["0", &token, &token]);
    let sold_out = buy(slow_at, "fenced").await;
    assert_eq!(sold_out.status, 409, "the instance recovers");
    late
}

#[test(stores)]
async fn a_write_is_taken_under_its_condition_only() {
    let stock = Stock::open(None).await.expect("a stock");
    stock.put(TICKET, 3, None).await.expect("for sale");
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");

    let record = async |token, condition| {
        let sale = sale_of_current(&stock, token).await;
        stock.record(sale, condition).await.expect("an answer")
    };

    // A fenced write needs at least the highest token so far. These sell two of the three tickets.
    assert!(record(7, Condition::NotFencedOff).await);
    assert!(!record(6, Condition::NotFencedOff).await, "late");
    assert!(
        record(7, Condition::NotFencedOff).await,
        "the same holder may write again"
    );

    // The other conditions ignore the token.
    assert!(!record(0, Condition::Unchanged(seen)).await, "somebody wrote since");
    assert!(record(0, Condition::SomeLeft).await);
    assert!(!record(0, Condition::SomeLeft).await, "none is left");
    assert!(!record(9, Condition::NotFencedOff).await, "none is left");
    assert!(stock.books(TICKET).await.expect("the books").add_up());

    // Resetting the stock keeps the fence.
    stock.put(TICKET, 3, None).await.expect("for sale");
    assert!(!record(6, Condition::NotFencedOff).await);
}
