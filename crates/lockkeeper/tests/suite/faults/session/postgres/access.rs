//! Logging in: TLS, passwords, the unix socket, and servers that refuse.

use std::assert_matches;
use std::fs::read_to_string;
use std::process::Command;
use std::sync::{Arc, Mutex};

use lockkeeper::{Credentials, Error, Keeper, Refusal, StoreUrl};
use lockkeeper_testkit::{Authority, Identity, Need, PostgresServer, assert_invalid, needs, with_parameters};

use super::{assert_refused, is_busy, lock, namespace, quiet, try_connect};

#[track_caller]
fn assert_tls_fault(result: Result<Keeper, Error>, expected: &str) {
    assert_matches!(result, Err(Error::Tls { fault, .. }) if fault.to_string() == expected);
}

/// The server accepts only TLS, and its certificate has the name `localhost` but no address.
#[test(stores, multi_thread)]
async fn each_sslmode_checks_what_libpq_checks() {
    let authority = Authority::new();
    let stranger = Authority::new();
    let rules = "hostssl all certified 127.0.0.1/32 trust clientcert=verify-ca\n\
        hostssl all bound 127.0.0.1/32 scram-sha-256\nhostssl all postgres 127.0.0.1/32 trust";
    let builder = PostgresServer::builder().tls(&authority.issue(&["localhost"]), &authority);
    let server = builder.access_rules(rules).start().await;
    server
        .sql("CREATE USER certified SUPERUSER; CREATE USER bound SUPERUSER PASSWORD 'secret'")
        .await;

    let ours = format!("sslrootcert={}", authority.file().display());
    let theirs = format!("sslrootcert={}", stranger.file().display());
    let connect = async |parameters: &str| try_connect(&with_parameters(&server.url(), parameters)).await;
    let port = server.address().port();

    let client = authority.issue(&["certified"]);
    let certificate = client.certificate().display();
    let key = client.key().display();

    // The client accepts the server with each of these parameters, and can lock.
    for accepted in [
        "application_name=default".to_owned(),
        "sslmode=allow".to_owned(),
        "sslmode=require".to_owned(),
        format!("sslmode=require&{ours}"),
        format!("sslmode=verify-ca&{ours}"),
        format!("sslmode=verify-full&{ours}&host=localhost&port={port}"),
        format!("sslmode=verify-full&{ours}&host=localhost&hostaddr=127.0.0.1"),
        format!("ssl-mode=REQUIRE&user=certified&ssl-cert={certificate}&ssl-key={key}"),
        format!("sslmode=require&user=certified&sslcert={certificate}&sslkey={key}"),
        "user=bound&password=secret&channel_binding=require".to_owned(),
    ] {
        let keeper = connect(&accepted).await.expect(&accepted);
        assert!(!is_busy(&keeper, "a").await);
    }

    // The address is not in the certificate. With `sslrootcert`, even `require` checks the issuer.
    assert_tls_fault(connect(&format!("sslmode=verify-full&{ours}")).await, "wrong name");
    for mode in ["require", "verify-ca", "verify-full"] {
        assert_tls_fault(connect(&format!("sslmode={mode}&{theirs}")).await, "unknown issuer");
    }

    // These lack TLS, the client certificate, a password for channel binding, and the authority's file.
    assert_refused(
        connect("sslmode=disable").await,
        Refusal::Permission,
        "remove sslmode=disable",
    );
    assert_refused(connect("user=certified").await, Refusal::Permission, "certificate");
    assert_refused(
        connect("channel_binding=require").await,
        Refusal::Permission,
        "channel_binding",
    );
    assert_invalid(connect("sslmode=verify-ca").await, "sslrootcert");
}

/// Replaces the files of `identity` with a new key of the type `key`, and a certificate that this key has signed.
fn self_sign_with_openssl(identity: &Identity, key: &str) {
    let script = format!(
        r#"openssl req -new -nodes -newkey {key} -keyout "$0" -subj /CN=db -out "$1.csr"
    openssl x509 -req -in "$1.csr" -signkey "$0" -text -out "$1""#
    );
    let files = [identity.key(), identity.certificate()];
    let output = Command::new("sh").args(["-ec", &script]).args(files).output().unwrap();
    assert!(output.status.success());
}

/// Before version 3.2, OpenSSL signs certificates of X.509 version 1 by default.
#[test(stores, multi_thread)]
async fn a_certificate_from_the_manuals_commands_is_accepted() {
    needs!(Need::OpenSsl);
    for (key, version) in [("rsa:2048", "TLSv1.2"), ("rsa:2048", "TLSv1.3"), ("ed25519", "TLSv1.3")] {
        let authority = Authority::new();
        let identity = authority.issue(&["localhost"]);
        self_sign_with_openssl(&identity, key);

        let builder = PostgresServer::builder().setting("ssl_max_protocol_version", version);
        let server = builder.tls(&identity, &authority).start().await;
        for parameters in ["sslmode=require", &trusting(&identity)] {
            let keeper = quiet(&with_parameters(&server.url(), parameters)).await;
            assert!(!is_busy(&keeper, "a").await);
        }

        // rustls follows no chain from such a certificate.
        let chained = format!("sslmode=verify-ca&sslrootcert={}", authority.file().display());
        let error = try_connect(&with_parameters(&server.url(), &chained)).await;
        let error = error.unwrap_err().to_string();
        let text = read_to_string(identity.certificate()).unwrap();
        assert_eq!(error.contains("version 3"), text.contains("Version: 1"), "{error}");
    }
}

fn trusting(identity: &Identity) -> String {
    format!("sslmode=verify-ca&sslrootcert={}", identity.certificate().display())
}

#[test(stores, multi_thread)]
async fn a_certificate_that_is_its_own_authority_still_expires() {
    let authority = Authority::new();
    let identity = authority.issue_expired(&["localhost"]);
    let server = PostgresServer::builder().tls(&identity, &authority).start().await;
    assert_tls_fault(
        try_connect(&with_parameters(&server.url(), &trusting(&identity))).await,
        "out of date",
    );
}

#[test(stores, multi_thread)]
async fn a_server_without_tls_is_rejected_only_on_request() {
    let url = namespace().await.url();
    quiet(&with_parameters(&url, "sslmode=prefer")).await;

    let required = try_connect(&with_parameters(&url, "sslmode=require")).await;

    // The driver reports the error of a full Pgpool-II in the same way.
    assert!(format!("{required:?}").contains("Pgpool-II"), "{required:?}");
    assert_tls_fault(required, "not TLS");
}

#[test(stores, multi_thread)]
async fn a_changed_password_is_fetched_for_the_next_connection() {
    let builder = PostgresServer::builder().access_rules("host all all 127.0.0.1/32 scram-sha-256");
    let server = builder.start().await;
    server.sql("CREATE USER app SUPERUSER PASSWORD 'p@ss+1'").await;

    let with_login = |login: &str| server.url().replace("postgres@", &format!("{login}@"));
    quiet(&with_login("app:p%40ss+1")).await;
    assert_refused(try_connect(&with_login("app")).await, Refusal::Permission, "PGPASSWORD");

    // The error does not depend on the wrong password.
    let wrong = try_connect(&with_login("app:hunter2")).await;
    let wrong_and_short = try_connect(&with_login("app:e")).await;
    assert_eq!(format!("{wrong:?}"), format!("{wrong_and_short:?}"));
    assert_refused(wrong, Refusal::Permission, "check the user and the password");

    // The password changes while a lock is held, and the keeper's connections are closed.
    let current = Arc::new(Mutex::new("p@ss+1"));
    let source = Arc::clone(&current);
    let builder = Keeper::builder().credentials(move |_| {
        let password = *source.lock().unwrap();
        async move { Ok(Credentials::password(password).user("app")) }
    });
    let keeper = builder.connect(&(server.url() + "?connect-timeout=20s")).await.unwrap();
    let guard = lock(&keeper, "a").await;

    server.sql("ALTER USER app PASSWORD 'second'").await;
    *current.lock().unwrap() = "second";
    server
        .sql("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'")
        .await;

    drop(lock(&keeper, "b").await);
    guard.unlock().await.unwrap();
}

#[test(stores, multi_thread)]
async fn each_form_of_the_url_leads_to_the_same_locks() {
    let namespace = namespace().await;
    let _guard = lock(&quiet(&namespace.url()).await, "a").await;

    let server = namespace.postgres();
    let schema = &namespace.root;
    let folder = server.folder().to_str().unwrap();
    let port = server.address().port();
    for url in [
        format!("postgresql:///postgres?host={folder}&port={port}&user=postgres"),
        format!("postgres://postgres@{}:{port}/postgres", folder.replace('/', "%2F")),
        format!("postgres://postgres@db.invalid:{port}/postgres?hostaddr=127.0.0.1"),
        format!("postgres://postgres@/postgres?hostaddr=127.0.0.1&port={port}"),
        format!("postgres://postgres@127.0.0.1:1/shop?port={port}&dbname=postgres"),
        format!("postgres://postgres@/postgres?host=127.0.0.1,127.0.0.1&port=1,{port}"),
        format!("postgres://postgres@[::1]:{port},two:1/postgres?host=127.0.0.1,127.0.0.1"),
        server.url() + "?schema=chatbot&sslsni=1&gssencmode=disable",
        server.url() + "?options[search_path]=chatbot,+public&options%5Bwork_mem%5D=8MB",
        server.url() + "?options=-c+search_path%3Dchatbot&options=-c%20work_mem%3D8MB",
    ] {
        let keeper = quiet(&with_parameters(&url, &format!("lockkeeper-schema={schema}"))).await;
        assert!(is_busy(&keeper, "a").await, "two holders");
    }
}

#[test(stores, multi_thread)]
async fn the_applications_schema_is_left_alone() {
    let server = PostgresServer::start().await;
    server
        .sql("CREATE SCHEMA chatbot; CREATE TABLE chatbot.session ()")
        .await;
    let _guard = lock(&quiet(&(server.url() + "?schema=chatbot")).await, "a").await;
    assert!(is_busy(&quiet(&server.url()).await, "a").await, "two holders");
}

#[test]
fn a_setting_that_cannot_be_followed_is_rejected() {
    for (parameters, advice) in [
        ("service=shop", "the service's host"),
        ("sslcrl=/revoked", "not supported"),
        ("port=1,2,3", "one number for each host"),
        ("hostaddr=10.0.0.1", "one IP address for each host"),
        ("hostaddr=one,two", "one IP address for each host"),
        ("hostaddr=10.0.0.1,10.0.0.2&sslmode=verify-full", "share one name"),
    ] {
        assert_invalid(
            StoreUrl::parse(&format!("postgres://one,two/shop?{parameters}")),
            advice,
        );
    }
}

#[test(stores, multi_thread)]
async fn a_missing_database_or_role_is_named() {
    let url = namespace().await.url();
    let without = async |parameter| try_connect(&with_parameters(&url, parameter)).await;
    assert_refused(
        without("dbname=shop").await,
        Refusal::Other,
        "\"shop\" does not exist; compare the path",
    );
    assert_refused(
        without("user=clerk").await,
        Refusal::Permission,
        "\"clerk\" does not exist",
    );
}

#[test(stores, multi_thread)]
async fn a_server_without_free_connections_says_so() {
    let namespace = namespace().await;
    let role = &namespace.root;
    namespace.sql(&format!("CREATE USER {role} CONNECTION LIMIT 0")).await;
    let refused = try_connect(&with_parameters(&namespace.url(), &format!("user={role}"))).await;
    assert_refused(refused, Refusal::TooManyClients, "four connections");
}
