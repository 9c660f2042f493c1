//! Users, permissions and TLS.

use std::assert_matches;
use std::io::Write;
use std::sync::{Arc, Mutex};

use lockkeeper::{Credentials, Effect, Refusal};
use lockkeeper_testkit::{Authority, Identity, RedisServer, free_address};

use super::*;
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::{assert_cured, remote};

/// A server whose user `shop` may use only these prefixes.
pub(super) async fn with_user(prefixes: &[&str]) -> Ensemble {
    let server = Ensemble::builder(Store::Etcd).option("bcrypt-cost", 4).start().await;
    for line in [
        "user add root:root",
        "user add shop:hunter2",
        "role add locks",
        "user grant-role shop locks",
    ] {
        etcdctl(&server, line);
    }

    for prefix in prefixes {
        etcdctl(
            &server,
            &format!("role grant-permission locks --prefix readwrite {prefix}"),
        );
    }
    server
}

#[track_caller]
pub(super) fn assert_denied(error: &Error, advice: &str) {
    assert_matches!(
        error,
        Error::Refused {
            refusal: Refusal::Permission,
            effect: Effect::None,
            ..
        }
    );
    assert!(error.to_string().contains(advice), "{error}");
    assert!(!error.to_string().contains("hunter"), "{error}");
}

#[test(stores)]
async fn a_user_needs_only_its_prefixes() {
    let server = with_user(&["/locks/", "a/", "lockkeeper_"]).await;
    let url = |login, path| format!("etcd://{login}{}{path}", server.address(0));
    let [early] = keepers(&url("shop:hunter2@", "")).await;

    // A keeper without a path stores each name at the top level, so it may lock "a" but not "b".
    etcdctl(&server, "auth enable");
    early.mutex("a").lock().await.unwrap().unlock().await.unwrap();
    assert_denied(&early.mutex("b").lock().await.unwrap_err(), "readwrite");

    // Under the permitted path, locking, waiting and scanning all work.
    let [holder, other] = keepers(&url("shop:hunter2@", "/locks")).await;
    let guard = holder.mutex("b").lock().await.unwrap();
    let waiter = enqueue(&other, "b").await;
    // The waiter has a watch, and the holder has one on its own entry.
    wait_for_watches(&server, 2).await;

    let found = other.scan("*").unwrap().next().await.unwrap().unwrap();
    assert!(found.holders[0].process.is_some(), "{found:?}");

    guard.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());

    // Each row has a login, a path, and the advice in the refusal.
    for (login, path, advice) in [
        ("", "/locks", "put a user into the URL"),
        ("shop:hunter3@", "/locks", "check the user and the password"),
        ("shop:hunter2@", "/other", "readwrite"),
    ] {
        assert_denied(&Keeper::connect(&url(login, path)).await.unwrap_err(), advice);
    }
}

#[test(stores)]
async fn a_user_who_may_only_read_inspects_without_a_lease() {
    let server = with_user(&[]).await;
    etcdctl(&server, "role grant-permission locks --prefix read /locks/");
    etcdctl(&server, "user grant-role root root");
    etcdctl(&server, "auth enable");
    let url = |login| format!("etcd://{login}@{}/locks", server.address(0));
    let [holder] = keepers(&url("root:root")).await;
    let guard = holder.mutex("a").lock().await.unwrap();

    let builder = Keeper::builder().record_process(false);
    let reader = builder.connect(&url("shop:hunter2")).await.unwrap();
    assert!(keys::scanned(&reader, "*").await.contains("a"));
    let found = reader.inspect("a").await.unwrap();
    assert_eq!(found.holders[0].owner, guard.owner());
    assert!(found.holders[0].process.is_some());

    assert_denied(&reader.force_unlock(&found.name).await.unwrap_err(), "readwrite");

    // The only lease is the holder's.
    assert_eq!(metric(&server, &["grpc_server_started_total", "LeaseGrant"]).await, 1);
}

/// Changes the password of the user `shop`.
fn change_password(server: &Ensemble, password: &str) {
    let (input, mut typed) = std::io::pipe().unwrap();
    writeln!(typed, "{password}").unwrap();

    let line = "--dial-timeout=30s --command-timeout=30s --user=root:root user passwd shop --interactive=false";
    let output = server.etcdctl().args(line.split(' ')).stdin(input).output().unwrap();
    assert!(output.status.success());
}

#[test(stores)]
async fn an_invalid_token_is_replaced_with_current_credentials() {
    let server = with_user(&["/locks/"]).await;
    etcdctl(&server, "auth enable");

    let password = Arc::new(Mutex::new("hunter2"));
    let current = Arc::clone(&password);
    let builder =
        Keeper::builder().credentials(move |_| std::future::ready(Ok(Credentials::password(*current.lock().unwrap()))));
    let url = format!("etcd://shop@{}/locks", server.address(0));
    let holder = builder.clone().connect(&url).await.unwrap();
    let other = builder.connect(&url).await.unwrap();

    let guard = holder.multi_lock(["a", "b"]).lock().await.unwrap();
    let for_a = enqueue(&other, "a").await;
    // The holder watches its two entries, and each waiter adds a watch.
    wait_for_watches(&server, 3).await;

    // A new password invalidates all tokens of the user, including that of the open watch stream.
    *password.lock().unwrap() = "hunter3";
    change_password(&server, "hunter3");

    let for_b = enqueue(&other, "b").await;
    wait_for_watches(&server, 4).await;

    guard.unlock().await.unwrap();
    drop((for_a.await.unwrap().unwrap(), for_b.await.unwrap().unwrap()));
}

#[test(stores = ["user revoke-role shop locks", "user delete shop"])]
async fn a_keeper_leaves_a_revoked_user_and_keeps_its_hold(revocation: &str) {
    let server = with_user(&["/locks/"]).await;
    for line in ["user add next:hunter2", "user grant-role next locks", "auth enable"] {
        etcdctl(&server, line);
    }

    let user = Arc::new(Mutex::new("shop"));
    let current = Arc::clone(&user);
    let credentials = move |_| std::future::ready(Ok(Credentials::password("hunter2").user(*current.lock().unwrap())));
    let url = with_parameters(&format!("etcd://{}/locks", server.address(0)), LASTING);
    let keeper = Keeper::builder().credentials(credentials).connect(&url).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();

    *user.lock().unwrap() = "next";
    etcdctl(&server, &format!("--user=root:root {revocation}"));

    keeper.mutex("b").lock().await.unwrap().unlock().await.unwrap();
    guard.unlock().await.unwrap();
}

#[derive(Clone, Copy, Debug)]
enum CredentialsFunction {
    NamesTheSameUser,
    Fails,
}

#[test(stores = [CredentialsFunction::NamesTheSameUser, CredentialsFunction::Fails])]
async fn a_refusal_costs_no_login_unless_the_user_has_changed(function: CredentialsFunction) {
    let server = with_user(&["a/", "lockkeeper_"]).await;
    etcdctl(&server, "auth enable");
    let current = Arc::new(Mutex::new(CredentialsFunction::NamesTheSameUser));
    let seen = Arc::clone(&current);
    let credentials = move |_| {
        std::future::ready(match *seen.lock().unwrap() {
            CredentialsFunction::NamesTheSameUser => Ok(Credentials::password("hunter2").user("shop")),
            CredentialsFunction::Fails => Err("the vault is down".into()),
        })
    };
    let url = with_parameters(&format!("etcd://{}", server.address(0)), LASTING);
    let keeper = Keeper::builder().credentials(credentials).connect(&url).await.unwrap();
    let logins = || metric(&server, &["grpc_server_started_total", "Authenticate"]);
    let before = logins().await;

    *current.lock().unwrap() = function;
    assert_denied(&keeper.mutex("b").lock().await.unwrap_err(), "readwrite");

    assert_eq!(logins().await, before);
    drop(keeper.mutex("a").lock().await.unwrap());
}

#[test(stores)]
async fn a_refusal_costs_no_login_without_a_credentials_function() {
    let server = with_user(&["a/", "lockkeeper_"]).await;
    etcdctl(&server, "auth enable");
    let [keeper] = keepers(&format!("etcd://shop:hunter2@{}", server.address(0))).await;
    let logins = || metric(&server, &["grpc_server_started_total", "Authenticate"]);
    let before = logins().await;

    assert_denied(&keeper.mutex("b").lock().await.unwrap_err(), "readwrite");

    assert_eq!(logins().await, before);
}

#[test(stores)]
async fn tls_checks_both_certificates() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let identity = authority.issue(&["etcd.test"]);
    let client = authority.issue(&["shop"]);
    let server = Ensemble::builder(Store::Etcd)
        .tls(&identity, &authority)
        .client_certificates()
        .start()
        .await;

    let url = |ca: &Authority, name: &str, client: Option<&Identity>| {
        let ca = ca.file().display();
        let client = client.map(|own| {
            format!(
                "&tls-cert={}&tls-key={}",
                own.certificate().display(),
                own.key().display()
            )
        });
        format!(
            "{}?tls-ca={ca}&tls-server-name={name}{}",
            server.url(),
            client.unwrap_or_default()
        )
    };

    let [holder, other] = keepers(&url(&authority, "etcd.test", Some(&client))).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiter = enqueue(&other, "a").await;
    guard.unlock().await.unwrap();
    drop(waiter.await.unwrap().unwrap());

    let untrusted = stranger.issue(&["shop"]);
    for (url, expected) in [
        (url(&stranger, "etcd.test", Some(&client)), "unknown issuer"),
        (url(&authority, "other.test", Some(&client)), "wrong name"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert_matches!(error, Error::Tls { fault, .. } if fault.to_string() == expected, "{url}");
    }

    // In TLS 1.3 this rejection follows the handshake, so the client sees a broken connection.
    for client in [None, Some(&untrusted)] {
        let error = Keeper::connect(&url(&authority, "etcd.test", client))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("tls-cert=FILE"), "{error}");
    }

    let error = Keeper::connect(&server.url().replace("etcds", "etcd"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("use etcds://"), "{error}");
}

#[test(stores)]
async fn a_wrong_port_is_explained() {
    let redis = RedisServer::start();
    let plain = Ensemble::shared(Store::Etcd).await;
    let authority = Authority::new();
    let closed = [free_address(), free_address()];

    for (url, advice) in [
        (format!("etcd://{}", redis.address()), "etcd's client port"),
        (plain.url_of(&closed), &closed[1].to_string()),
        (
            format!("etcds://{}?tls-ca={}", plain.address(0), authority.file().display()),
            "use etcd://",
        ),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{url}: {error}");
    }
}

#[test(stores)]
async fn the_doctor_reports_an_open_server_until_authentication_is_on() {
    let server = with_user(&["/locks/"]).await;
    let url = remote(&format!(
        "etcd://shop:hunter2@{}/locks?require-auth=true",
        server.address(0)
    ));
    let [keeper] = keepers(&url).await;
    let guard = keeper.mutex("held").lock().await.unwrap();

    let mut procedure = Procedure::advised("Closing other stores to strangers", &url, "no-password").await;
    etcdctl(&server, procedure.then("auth enable"));

    assert_cured(&url, "no-password").await;
    guard.unlock().await.unwrap();
}
