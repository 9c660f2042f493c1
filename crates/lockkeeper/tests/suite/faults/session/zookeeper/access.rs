//! ACLs, quotas and TLS.

use std::assert_matches;

use lockkeeper::{Credentials, Effect, Error, Keeper, Refusal};
use lockkeeper_testkit::{Authority, Ensemble, Store};
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Error as DriverError, Permission};

use super::{connect, eager_namespace};
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::{assert_cured, finding, remote};
use crate::fixture::warnings::ServerWarnings;
use crate::fixture::{RelayedNamespace, hourly, runs};

fn url_with(namespace: &RelayedNamespace, login: &str) -> String {
    namespace.url().replace("://", &format!("://{login}"))
}

#[track_caller]
fn assert_forbidden(error: &Error) {
    assert_matches!(
        error,
        Error::Refused {
            refusal: Refusal::Permission,
            ..
        }
    );
    assert_eq!(error.effect(), Effect::None);
    assert!(!format!("{error} {error:?}").contains("sesame"));
}

#[test(stores)]
async fn a_new_root_belongs_to_the_user_who_created_it() {
    let (namespace, client) = eager_namespace().await;
    let keeper = connect(&url_with(&namespace, "shop:sesame@")).await;
    let _guard = keeper.mutex("a").lock().await.unwrap();

    assert_eq!(
        client.list_children(&namespace.path("a")).await,
        Err(DriverError::NoAuth)
    );
    for login in ["", "shop:sesame2@"] {
        assert_forbidden(&Keeper::connect(&url_with(&namespace, login)).await.unwrap_err());
    }

    let builder = Keeper::builder().credentials(async |_| Ok(Credentials::password("sesame")));
    let other = builder.connect(&url_with(&namespace, "shop@")).await.unwrap();
    assert_matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. }));
}

#[test(stores)]
async fn the_doctor_reports_an_open_root_until_it_has_an_acl() {
    let (namespace, client) = eager_namespace().await;
    let url = remote(&url_with(&namespace, "shop:sesame@"));
    let open = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.mkdir(&namespace.root, &open).await.unwrap();

    let mut procedure = Procedure::advised("Closing other stores to strangers", &url, "no-password").await;
    procedure.then("addauth digest");
    client.auth("digest", b"shop:sesame").await.unwrap();
    procedure.then("setAcl -R PATH auth::cdrwa");
    client
        .set_acl(&namespace.root, &Acls::creator_all(), None)
        .await
        .unwrap();

    assert_cured(&url, "no-password").await;
}

#[test(stores = ["", "shop:sesame@"])]
async fn the_doctor_reports_a_new_root_only_without_a_user(login: &'static str) {
    let (namespace, _) = eager_namespace().await;

    let found = finding(&remote(&url_with(&namespace, login)), "no-password").await;

    assert_eq!(found.is_some(), login.is_empty());
}

#[test(stores)]
async fn new_nodes_get_the_acl_of_the_root() {
    let (namespace, client) = eager_namespace().await;
    for login in ["shop:sesame", "office:sesame"] {
        client.auth("digest", login.as_bytes()).await.unwrap();
    }

    // Both users may do everything, and any other client may only read.
    let acl = [
        Acl::new(Permission::ALL, AuthId::authed()),
        Acl::new(Permission::READ, AuthId::anyone()),
    ];
    client
        .mkdir(&namespace.root, &CreateMode::Persistent.with_acls(Acls::new(&acl)))
        .await
        .unwrap();

    let shop = connect(&url_with(&namespace, "shop:sesame@")).await;
    let office = connect(&url_with(&namespace, "office:sesame@")).await;
    assert!(runs(&hourly(&shop, "a")).await.unwrap());

    let reader = Keeper::connect(&namespace.url()).await.unwrap();
    assert!(reader.inspect("a").await.unwrap().mark.is_some());
    assert_eq!(reader.scan("a").unwrap().next().await.unwrap().unwrap().name, "a");
    assert_forbidden(&reader.clear_mark("a").await.unwrap_err());
    assert_forbidden(&reader.mutex("b").try_lock().await.unwrap_err());
    assert!(office.clear_mark("a").await.unwrap());

    let _guard = shop.mutex("a").lock().await.unwrap();
    assert_forbidden(&reader.force_unlock("a").await.unwrap_err());
    assert!(office.force_unlock("a").await.unwrap());
}

/// Creates the namespace's root with rights for loopback clients. Returns the URL of a path two levels below it.
async fn below_closed_parent(granted: Permission) -> (RelayedNamespace, zookeeper_client::Client, String) {
    let (namespace, client) = eager_namespace().await;
    let acl = [Acl::new(granted, AuthId::new("ip", "127.0.0.0/8"))];
    let options = CreateMode::Persistent.with_acls(Acls::new(&acl));
    let (parent, _) = namespace.root.rsplit_once('/').unwrap();
    let open = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.mkdir(parent, &open).await.unwrap();
    client.create(&namespace.root, b"", &options).await.unwrap();

    let url = (namespace.url()).replace(&namespace.root, &namespace.path("team/locks"));
    (namespace, client, url)
}

#[test(stores)]
async fn without_a_login_a_new_root_gets_the_acl_of_its_ancestor() {
    let (namespace, client, url) = below_closed_parent(Permission::ALL).await;
    let keeper = connect(&url).await;
    let guard = keeper.mutex("a").lock().await.unwrap();

    let (closed, _) = client.get_acl(&namespace.root).await.unwrap();
    for path in ["team", "team/locks", "team/locks/a"] {
        assert_eq!(client.get_acl(&namespace.path(path)).await.unwrap().0, closed, "{path}");
    }
    guard.unlock().await.unwrap();
}

#[test(stores)]
async fn an_ancestors_acl_that_would_lock_the_keeper_out_causes_a_warning() {
    for granted in [Permission::CREATE | Permission::READ, Permission::CREATE] {
        let (namespace, _, url) = below_closed_parent(granted).await;
        let warnings = ServerWarnings::about([namespace.path("team/locks")]);

        let keeper = connect(&url).await;
        keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();

        let lines = warnings.lines();
        assert_matches!(&lines[..], [line] if line.contains("open to everybody"), "{lines:?}");
    }
}

#[test(stores)]
async fn an_operator_inspects_and_unlocks_beyond_the_quota() {
    let (namespace, client) = eager_namespace().await;
    let keeper = connect(&namespace.url()).await;
    let _guard = keeper.mutex("a").lock().await.unwrap();
    assert!(runs(&hourly(&keeper, "b")).await.unwrap());

    // These are the nodes that `setquota -N 1` creates.
    let quota = format!("/zookeeper/quota{}", namespace.root);
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.mkdir(&quota, &options).await.unwrap();
    for (node, text) in [
        ("limits", "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"),
        ("stats", "count=0,bytes=0"),
    ] {
        let path = format!("{quota}/zookeeper_{node}");
        client.create(&path, text.as_bytes(), &options).await.unwrap();
    }

    let operator = Keeper::connect(&namespace.url()).await.unwrap();
    let error = operator.mutex("c").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("quota"), "{error}");

    for name in ["a", "b"] {
        let found = operator.scan(name).unwrap().next().await.unwrap().unwrap();
        assert_eq!(found.name, name);
    }
    assert!(operator.force_unlock("a").await.unwrap());
    assert!(operator.clear_mark("b").await.unwrap());
}

#[test(stores)]
async fn tls_checks_both_certificates() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let server = authority.issue(&["127.0.0.1"]);
    let client = authority.issue(&["client"]);
    let ensemble = Ensemble::builder(Store::ZooKeeper)
        .tls(&server, &authority)
        .client_certificates()
        .start()
        .await;

    let url = |ca: &Authority| format!("{}?connect-timeout=20s&tls-ca={}", ensemble.url(), ca.file().display());
    let identity = format!(
        "&tls-cert={}&tls-key={}",
        client.certificate().display(),
        client.key().display()
    );

    let good = url(&authority) + &identity;
    let keeper = connect(&good).await;
    keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();

    for (url, expected) in [
        (url(&stranger) + &identity, "unknown issuer"),
        (good.replace("127.0.0.1", "localhost"), "wrong name"),
        (url(&authority), "client certificate"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert_matches!(error, Error::Tls { fault, .. } if fault.to_string() == expected);
    }

    // The authority is missing, the expected name is wrong, the URL is for plain text, or the server is.
    let plain = eager_namespace().await.0.ensemble().address(0).to_string();
    for (url, advice) in [
        (ensemble.url(), "tls-ca"),
        (good.clone() + "&tls-server-name=a", "tls-server-name"),
        (ensemble.url().replace("zookeepers", "zookeeper"), "TLS"),
        (good.replace(&ensemble.address(0).to_string(), &plain), "TLS"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
}
