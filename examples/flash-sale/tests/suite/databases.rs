//! Tests the stock on each database. A test starts its own server, and is skipped if that is not installed.

use crate::fixture::{SOON, sale_of_current};
use flash_sale::sale::TICKET;
use flash_sale::stock::{Condition, Dialect, Sale, Stock, StockError};
#[cfg(feature = "tls")]
use lockkeeper_testkit::Authority;
use lockkeeper_testkit::{Identity, PostgresServer, free_address, wait_until};
use std::assert_matches;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A MariaDB server, stopped on drop.
struct Server {
    child: Child,
    _folder: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn is_installed(program: &str) -> bool {
    let found = Command::new(program)
        .arg("--version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    found.is_ok_and(|status| status.success())
}

fn quiet(command: &mut Command) -> &mut Command {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null())
}

/// Runs a program to its end, and shows its output if it fails.
fn run(command: &mut Command) {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

async fn opened(url: &str) -> Stock {
    wait_until("the database answers", SOON, async || Stock::open(Some(url)).await).await
}

/// The checks that every database must pass. They end with one ticket sold.
async fn assert_sells(stock: Stock, dialect: Dialect) {
    assert_eq!(stock.dialect(), dialect);

    // The second `put_if_new` changes nothing.
    stock.put_if_new(TICKET, 5).await.expect("for sale");
    stock.put_if_new(TICKET, 9).await.expect("it was there");
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");
    assert_eq!(seen.left, 5);
    assert_eq!(stock.read("nothing").await.expect("an answer"), None);

    let record = async |token, condition| {
        let sale = sale_of_current(&stock, token).await;
        stock.record(sale, condition).await.expect("an answer")
    };

    // The first sale has a token as large as a real one. A holder with a lower token is then fenced off.
    let high = 1_796_275_421_548_002;
    if dialect == Dialect::Postgres {
        let begin = async |token| stock.begin_fenced("lock", token, Duration::MAX).await;
        let mut transaction = begin(high).await.expect("the first holder");
        assert_eq!(transaction.read(TICKET).await.expect("for sale"), seen);
        let sale = sale_of_current(&stock, high).await;
        transaction.commit(sale, seen).await.expect("sold");
        assert!(begin(high - 1).await.expect_err("late").is_fenced_off());
    } else {
        assert!(record(high, Condition::NotFencedOff).await);
        assert!(!record(high - 1, Condition::NotFencedOff).await);
        assert_eq!(stock.highest_token(TICKET).await.expect("an answer"), high);
    }

    // The first sale has outdated the snapshot. The second sale uses a new one, and the third overwrites the second.
    assert!(!record(0, Condition::Unchanged(seen)).await);
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");
    assert!(record(0, Condition::Unchanged(seen)).await);
    assert!(
        record(0, Condition::Overwrite(seen)).await,
        "an overwrite loses the sale before it"
    );

    // Three sales have lowered the stock by only two.
    let books = stock.books(TICKET).await.expect("the books");
    assert_eq!(books.stock, 5);
    assert_eq!(books.left, 3);
    assert_eq!(books.sold, 3);
    assert_eq!(books.lost_updates, 1);

    // A new stock of one ticket allows one sale.
    let late = sale_of_current(&stock, 0).await;
    stock.put(TICKET, 1, None).await.expect("for sale");
    let refused = stock.record(late, Condition::Overwrite(seen)).await;
    assert_matches!(refused, Err(StockError::Reset));
    assert!(record(0, Condition::SomeLeft).await);
    assert!(!record(0, Condition::SomeLeft).await);
    let books = stock.books(TICKET).await.expect("the books");
    assert!(books.add_up());
    assert_eq!(books.sold, 1);

    // That sale has decided the strategy.
    let stranger = Sale {
        strategy: "fair",
        ..sale_of_current(&stock, 0).await
    };
    let refused = stock.record(stranger, Condition::Overwrite(seen)).await;
    assert_matches!(&refused, Err(StockError::OtherStrategy(strategy)) if strategy == "mutex");

    // Of many concurrent buyers, only one gets the last ticket.
    stock.put(TICKET, 1, None).await.expect("for sale");
    let mut buyers = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let stock = stock.clone();
        buyers.spawn(async move {
            let sale = sale_of_current(&stock, 0).await;
            stock.record(sale, Condition::SomeLeft).await.expect("an answer")
        });
    }

    let sold = buyers.join_all().await.into_iter().filter(|sold| *sold).count();
    assert_eq!(sold, 1);
    stock.close().await;
}

#[test(stores)]
async fn sqlite() {
    let folder = tempfile::tempdir().expect("a folder");
    let url = flash_sale::stock::sqlite_url(&folder.path().join("a b.db")).expect("text");
    assert_sells(opened(&url).await, Dialect::Sqlite).await;

    // Sales survive reopening the file.
    assert_eq!(opened(&url).await.books(TICKET).await.expect("the books").sold, 1);

    for bad in ["sqlite::memory:", "sqlite:a?mode=memory", "redis://h", "nonsense"] {
        Stock::open(Some(bad)).await.expect_err(bad);
    }
}

#[test(stores)]
async fn a_table_without_the_added_columns_keeps_its_stock() {
    let server = PostgresServer::start().await;
    let table = "CREATE TABLE ticket_stock (
            event varchar(64) primary key, stock bigint not null, remaining bigint not null,
            version bigint not null default 0
        );
        INSERT INTO ticket_stock VALUES ('ticket', 5, 3, 2)";
    server.sql(table).await;

    let stock = opened(&server.url()).await;
    let sale = sale_of_current(&stock, 0).await;
    assert!(stock.record(sale, Condition::SomeLeft).await.expect("an answer"));
    let books = stock.books(TICKET).await.expect("the books");
    assert_eq!((books.stock, books.left), (5, 2));
}

#[test(long)]
async fn mariadb() {
    let Some((_server, port)) = start_mariadb(None) else {
        return;
    };
    let url = format!("mariadb://root@127.0.0.1:{port}/test");
    assert_sells(opened(&url).await, Dialect::MySql).await;
}

#[test(stores)]
async fn postgres() {
    let server = PostgresServer::start().await;
    assert_sells(opened(&server.url()).await, Dialect::Postgres).await;
}

#[cfg(feature = "tls")]
#[test(long)]
async fn mariadb_over_tls() {
    let authority = Authority::new();
    let Some((_server, port)) = start_mariadb(Some(&authority.issue(&["127.0.0.1"]))) else {
        return;
    };
    let url = format!("mariadb://root@127.0.0.1:{port}/test");
    let queries = TlsQueries {
        verified: "ssl-mode=VERIFY_IDENTITY&ssl-ca=",
        unverified: "ssl-mode=REQUIRED",
        plaintext: "ssl-mode=DISABLED",
    };

    assert_sells_only_over_tls(&url, &authority, queries, Dialect::MySql).await;
}

#[cfg(feature = "tls")]
#[test(stores)]
async fn postgres_over_tls() {
    let authority = Authority::new();
    let builder = PostgresServer::builder().tls(&authority.issue(&["127.0.0.1"]), &authority);
    let server = builder.access_rules("hostssl all all 127.0.0.1/32 trust").start().await;
    let url = server.url();
    let queries = TlsQueries {
        verified: "sslmode=verify-full&sslrootcert=",
        unverified: "sslmode=require",
        plaintext: "sslmode=disable",
    };

    assert_sells_only_over_tls(&url, &authority, queries, Dialect::Postgres).await;
}

/// The query strings with which a database's URL chooses how to connect.
#[cfg(feature = "tls")]
struct TlsQueries {
    /// The path of the CA file follows this text.
    verified: &'static str,
    unverified: &'static str,
    plaintext: &'static str,
}

/// Tests a server that requires TLS, and whose certificate `authority` has issued.
#[cfg(feature = "tls")]
async fn assert_sells_only_over_tls(url: &str, authority: &Authority, queries: TlsQueries, dialect: Dialect) {
    let with = |query: &str| format!("{url}?{query}");
    let trusting = |authority: &Authority| with(&format!("{}{}", queries.verified, authority.file().display()));

    assert_sells(opened(&trusting(authority)).await, dialect).await;
    Stock::open(Some(&with(queries.unverified))).await.expect("over TLS");

    // A connection fails without TLS, and if the client trusts only another authority.
    for refused in [with(queries.plaintext), trusting(&Authority::new())] {
        Stock::open(Some(&refused)).await.expect_err(&refused);
    }
}

/// Starts a server with a database `test`. With a certificate, it requires TLS.
fn start_mariadb(certificate: Option<&Identity>) -> Option<(Server, u16)> {
    if !is_installed("mariadbd") || !is_installed("mariadb-install-db") {
        lockkeeper_testkit::lanes::skip("mariadbd is missing: install the package mariadb-server");
        return None;
    }

    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");

    // MariaDB runs as root only if it is told to. The other option is a harmless filler.
    let user = if is_root() {
        "--user=root"
    } else {
        "--skip-name-resolve"
    };

    let mariadb = |program| {
        let mut command = Command::new(program);
        command
            .args(["--no-defaults", user])
            .arg(format!("--datadir={}", data.display()))
            // A starting server deletes all temporary tables in this folder, including those of other servers.
            .arg(format!("--tmpdir={}", folder.path().display()));
        command
    };
    run(mariadb("mariadb-install-db").arg("--auth-root-authentication-method=normal"));

    let port = free_address().port();
    let mut server = mariadb("mariadbd");
    server
        .args(["--bind-address=127.0.0.1", "--skip-log-bin"])
        .arg(format!("--port={port}"))
        .arg(format!("--socket={}", folder.path().join("s").display()))
        .arg(format!("--pid-file={}", folder.path().join("pid").display()));
    if let Some(identity) = certificate {
        server
            .arg("--require-secure-transport=ON")
            .arg(format!("--ssl-cert={}", identity.certificate().display()))
            .arg(format!("--ssl-key={}", identity.key().display()));
    }

    let child = quiet(&mut server).spawn().expect("mariadbd starts");
    Some((Server { child, _folder: folder }, port))
}

fn is_root() -> bool {
    let output = Command::new("id").arg("-u").output();
    output.is_ok_and(|output| output.stdout == b"0\n")
}
