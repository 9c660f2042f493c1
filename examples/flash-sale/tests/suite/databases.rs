//! Tests the stock on each database. A test starts its own server, and is skipped if that is not installed.

use crate::stage::SOON;
use flash_sale::sale::TICKET;
use flash_sale::stock::{Condition, Dialect, Sale, Stock};
#[cfg(feature = "tls")]
use lockkeeper_testkit::Authority;
use lockkeeper_testkit::{Identity, free_address, wait_until};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// A database server, stopped on drop.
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

fn present(program: &str) -> bool {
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

/// The checks that every database must pass.
async fn sells(stock: Stock, dialect: Dialect) {
    assert_eq!(stock.dialect(), dialect);
    stock.put_if_new(TICKET, 5).await.expect("for sale");
    stock.put_if_new(TICKET, 9).await.expect("it was there");
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");
    assert_eq!((seen.left, seen.fence), (5, 0));
    assert_eq!(stock.read("nothing").await.expect("an answer"), None);
    let record = async |token, condition| {
        let sale = Sale {
            event: TICKET,
            buyer: "Ælfric",
            token,
        };
        stock.record(sale, condition).await.expect("an answer")
    };
    let high = 1_796_275_421_548_002;
    assert!(record(high, Condition::NotFencedOff).await);
    assert!(!record(high - 1, Condition::NotFencedOff).await);
    assert!(!record(0, Condition::Unchanged(seen)).await);
    let seen = stock.read(TICKET).await.expect("an answer").expect("for sale");
    assert_eq!(seen.fence, high);
    assert!(record(0, Condition::Unchanged(seen)).await);
    assert!(
        record(0, Condition::Overwrite(seen)).await,
        "an overwrite loses the sale before it"
    );
    let books = stock.books(TICKET).await.expect("the books");
    assert_eq!((books.stock, books.left, books.sold, books.lost_updates), (5, 3, 3, 1));
    stock.put(TICKET, 1).await.expect("for sale");
    assert!(record(0, Condition::SomeLeft).await && !record(0, Condition::SomeLeft).await);
    let books = stock.books(TICKET).await.expect("the books");
    assert!(books.add_up() && books.sold == 1);
    // Of many concurrent buyers, only one gets the last ticket.
    stock.put(TICKET, 1).await.expect("for sale");
    let mut buyers = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let stock = stock.clone();
        buyers.spawn(async move {
            let sale = Sale {
                event: TICKET,
                buyer: "b",
                token: 0,
            };
            stock.record(sale, Condition::SomeLeft).await.expect("an answer")
        });
    }
    let sold = buyers.join_all().await.into_iter().filter(|sold| *sold).count();
    assert_eq!(sold, 1);
    stock.close().await;
}

#[tokio::test]
async fn sqlite() {
    let folder = tempfile::tempdir().expect("a folder");
    let url = flash_sale::stock::sqlite_url(&folder.path().join("a b.db")).expect("text");
    sells(opened(&url).await, Dialect::Sqlite).await;
    // Sales survive reopening the file.
    assert_eq!(opened(&url).await.books(TICKET).await.expect("the books").sold, 1);
    for bad in ["sqlite::memory:", "sqlite:a?mode=memory", "redis://h", "nonsense"] {
        Stock::open(Some(bad)).await.expect_err(bad);
    }
}

#[tokio::test]
async fn mariadb() {
    let Some((_server, port)) = start_mariadb(None) else {
        return;
    };
    let url = format!("mariadb://root@127.0.0.1:{port}/test");
    sells(opened(&url).await, Dialect::MySql).await;
}

#[tokio::test]
async fn postgres() {
    let Some((_server, port)) = start_postgres(None) else {
        return;
    };
    let url = format!("postgres://shop@127.0.0.1:{port}/postgres");
    sells(opened(&url).await, Dialect::Postgres).await;
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn mariadb_over_tls() {
    let authority = Authority::new();
    let Some((_server, port)) = start_mariadb(Some(&authority.issue(&["127.0.0.1"]))) else {
        return;
    };
    let url = format!("mariadb://root@127.0.0.1:{port}/test");
    let known = "ssl-mode=VERIFY_IDENTITY&ssl-ca=";
    sells_over_tls_alone(
        &url,
        &authority,
        known,
        ["ssl-mode=REQUIRED", "ssl-mode=DISABLED"],
        Dialect::MySql,
    )
    .await;
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn postgres_over_tls() {
    let authority = Authority::new();
    let Some((_server, port)) = start_postgres(Some(&authority.issue(&["127.0.0.1"]))) else {
        return;
    };
    let url = format!("postgres://shop@127.0.0.1:{port}/postgres");
    let known = "sslmode=verify-full&sslrootcert=";
    sells_over_tls_alone(
        &url,
        &authority,
        known,
        ["sslmode=require", "sslmode=disable"],
        Dialect::Postgres,
    )
    .await;
}

/// Tests a server that requires TLS. `known` is the query string that precedes the CA file's path. `other` has the
/// query strings for unverified TLS and for no TLS.
#[cfg(feature = "tls")]
async fn sells_over_tls_alone(url: &str, authority: &Authority, known: &str, other: [&str; 2], dialect: Dialect) {
    let with = |said: &str| format!("{url}?{said}");
    let vouched_by = |authority: &Authority| with(&format!("{known}{}", authority.file().display()));
    let [any, none] = other;
    sells(opened(&vouched_by(authority)).await, dialect).await;
    Stock::open(Some(&with(any))).await.expect("over TLS");
    for refused in [with(none), vouched_by(&Authority::new())] {
        Stock::open(Some(&refused)).await.expect_err(&refused);
    }
}

/// Starts a server with a database `test`. With a certificate, it requires TLS.
fn start_mariadb(certificate: Option<&Identity>) -> Option<(Server, u16)> {
    if !present("mariadbd") || !present("mariadb-install-db") {
        println!("SKIPPED: no mariadbd here; install the package mariadb-server to run this test");
        return None;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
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

/// Starts a server with a database `postgres` and a user `shop`. With a certificate, it requires TLS.
fn start_postgres(certificate: Option<&Identity>) -> Option<(Server, u16)> {
    let (Some(initdb), Some(postgres)) = (postgres_program("initdb"), postgres_program("postgres")) else {
        println!("SKIPPED: no PostgreSQL server here; install the package postgresql to run this test");
        return None;
    };
    // It refuses to run as root.
    let user = match is_root().then(|| (number_of("-u", "postgres"), number_of("-g", "postgres"))) {
        None => None,
        Some((Some(uid), Some(gid))) => Some((uid, gid)),
        Some(_) => {
            println!("SKIPPED: there is no user postgres, and the server will not run as root");
            return None;
        }
    };
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    let theirs = |path: &Path| {
        if let Some((uid, gid)) = user {
            std::os::unix::fs::chown(path, Some(uid), Some(gid)).expect("ours");
        }
    };
    let as_user = |command: &mut Command| {
        theirs(folder.path());
        if let Some((uid, gid)) = user {
            command.uid(uid).gid(gid);
        }
        command.current_dir("/");
    };
    let mut init = Command::new(initdb);
    init.args(["--auth=trust", "--username=shop", "--no-sync", "-D"])
        .arg(&data);
    as_user(&mut init);
    run(&mut init);
    let port = free_address().port();
    let mut server = Command::new(postgres);
    server.args(["-F", "-h", "127.0.0.1", "-p"]).arg(port.to_string());
    server.arg("-D").arg(&data).arg("-k").arg(folder.path() as &Path);
    if let Some(identity) = certificate {
        // PostgreSQL rejects a key file that other users can read.
        for (name, from) in [("server.crt", identity.certificate()), ("server.key", identity.key())] {
            let own = data.join(name);
            std::fs::copy(from, &own).expect("a copy");
            std::fs::set_permissions(&own, std::fs::Permissions::from_mode(0o600)).expect("ours");
            theirs(&own);
        }
        let rules = data.join("pg_hba.conf");
        std::fs::write(&rules, "hostssl all all 127.0.0.1/32 trust\n").expect("ours");
        server.args(["-c", "ssl=on"]);
    }
    as_user(&mut server);
    let child = quiet(&mut server).spawn().expect("postgres starts");
    Some((Server { child, _folder: folder }, port))
}

/// Finds a program on the `PATH` or in Debian's per-version folders.
fn postgres_program(name: &str) -> Option<PathBuf> {
    if present(name) {
        return Some(name.into());
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    let mut programs: Vec<PathBuf> = versions
        .flatten()
        .map(|version| version.path().join("bin").join(name))
        .collect();
    programs.sort();
    programs.into_iter().rev().find(|program| program.is_file())
}

fn is_root() -> bool {
    number_of("-u", "").is_some_and(|uid| uid == 0)
}

/// Runs `id` for `user`, or for the current user if `user` is empty.
fn number_of(option: &str, user: &str) -> Option<u32> {
    let mut command = Command::new("id");
    command.arg(option);
    if !user.is_empty() {
        command.arg(user);
    }
    let output = command.stderr(Stdio::null()).output().ok()?;
    String::from_utf8(output.stdout).ok()?.trim().parse().ok()
}
