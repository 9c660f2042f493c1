//! Certificates as `openssl` makes them, on every store, and a server that has only a copy of one.

use std::any::Any;
use std::assert_matches;
use std::fs::{self, read_to_string};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{
    Authority, Ensemble, Identity, Need, PostgresServer, RedisServer, Store, free_address, needs, shell_quoted,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, ServerConnection, SupportedProtocolVersion};

/// Runs a script in the folder of `identity`, with its certificate in `$CERT` and its key in `$KEY`.
fn run_script(identity: &Identity, script: &str) {
    let mut shell = Command::new("sh");
    shell.env("CERT", identity.certificate()).env("KEY", identity.key());
    shell.current_dir(identity.key().parent().unwrap());
    let output = shell.args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// A certificate from `openssl req -x509` with these further `options`.
///
/// OpenSSL marks such a certificate as an authority, which rustls by itself rejects from a server.
fn self_signed(options: &str) -> Identity {
    let identity = Identity::self_signed(&[]);
    let request = format!("openssl req -x509 -key $KEY -out $CERT -subj /CN=store.test {options}");
    run_script(&identity, &request);
    identity
}

/// The option of `openssl req` that makes a certificate valid for the name `store.test`.
const WITH_ALT_NAME: &str = "-addext subjectAltName=DNS:store.test";

/// A server that presents `identity`, and a URL to which parameters can be appended. `None` if Redis lacks TLS.
async fn serve(scheme: &str, identity: &Identity) -> Option<(Box<dyn Any + Send>, String)> {
    let authority = Authority::new();
    let url = |address: SocketAddr| format!("{scheme}://{address}?connect-timeout=20s");
    match scheme {
        "rediss" if Need::Tls.is_available() => {
            let builder = RedisServer::builder().config("tls-auth-clients", "no");
            let server = builder.tls(identity, &authority).start();
            let url = url(server.tls_address());
            Some((Box::new((server, authority)), url))
        }
        "rediss" => None,
        "postgres" => {
            let server = PostgresServer::builder().tls(identity, &authority).start().await;
            let url = url(server.address()) + "&user=postgres&sslmode=verify-full";
            Some((Box::new(server), url))
        }
        _ => {
            let store = if scheme == "etcds" {
                Store::Etcd
            } else {
                Store::ZooKeeper
            };
            let ensemble = Ensemble::builder(store).tls(identity, &authority).start().await;
            let url = url(ensemble.address(0));
            Some((Box::new((ensemble, authority)), url))
        }
    }
}

async fn lock_at(url: &str) -> Result<(), Error> {
    let keeper = Keeper::connect(url).await?;
    keeper.mutex("a").lock().await?.unlock().await.map(drop)
}

/// Extends `url` so that the client trusts the certificate of `identity`, and expects the server name `name`.
fn trusting(url: &str, identity: &Identity, name: &str) -> String {
    let parameter = if url.starts_with("postgres") {
        "sslrootcert"
    } else {
        "tls-ca"
    };
    let file = identity.certificate().display();
    format!("{url}&{parameter}={file}&tls-server-name={name}")
}

/// Asserts that locking fails with the TLS fault `expected`. Returns the error's message.
async fn assert_fault(url: &str, expected: &str) -> String {
    let error = lock_at(url).await.unwrap_err();
    assert_matches!(error, Error::Tls { fault, .. } if fault.to_string() == expected);
    error.to_string()
}

#[test(stores = ["rediss", "etcds", "zookeepers", "postgres"], multi_thread)]
async fn a_listed_certificate_is_trusted_for_its_own_names(scheme: &'static str) {
    needs!(Need::OpenSsl);
    let identity = self_signed(WITH_ALT_NAME);
    let Some((_server, url)) = serve(scheme, &identity).await else {
        return;
    };

    lock_at(&trusting(&url, &identity, "store.test")).await.unwrap();

    // The client expects another name, and then lists another certificate.
    assert_fault(&trusting(&url, &identity, "other.test"), "wrong name").await;
    assert_fault(
        &trusting(&url, &self_signed(WITH_ALT_NAME), "store.test"),
        "unknown issuer",
    )
    .await;
}

#[test(stores, multi_thread)]
async fn a_listed_certificate_still_expires() {
    let identity = Authority::new().issue_expired(&["store.test"]);
    if let Some((_server, url)) = serve("rediss", &identity).await {
        assert_fault(&trusting(&url, &identity, "store.test"), "out of date").await;
    }
}

#[test(stores, multi_thread)]
async fn a_certificate_with_only_a_common_name_gets_advice() {
    needs!(Need::OpenSsl);
    let identity = self_signed("");
    if let Some((_server, url)) = serve("rediss", &identity).await {
        let message = assert_fault(&trusting(&url, &identity, "store.test"), "wrong name").await;
        assert!(message.contains("subjectAltName"), "{message}");
    }
}

/// A client with a new key of the type `key`, and a certificate of X.509 version 1 that `issuer` has signed.
fn client_of_version_1(issuer: &Identity, key: &str) -> Identity {
    let client = Identity::self_signed(&[]);
    let (ca, ca_key) = (shell_quoted(issuer.certificate()), shell_quoted(issuer.key()));
    let sign = format!(r#"-in request -CA {ca} -CAkey {ca_key} -text -out "$CERT""#);

    // OpenSSL 3.2 has added `-x509v1`. Before that, version 1 was the default.
    let script = format!(
        r#"openssl req -new -nodes -newkey {key} -keyout "$KEY" -subj /CN=shop -out request
        openssl req -x509v1 -config /dev/null {sign} || openssl x509 -req -CAcreateserial {sign}"#
    );
    run_script(&client, &script);
    assert!(read_to_string(client.certificate()).unwrap().contains("Version: 1"));
    client
}

/// MicroK8s issues such certificates.
#[test(stores = ["TLSv1.2", "TLSv1.3"], multi_thread)]
async fn a_client_certificate_of_version_1_logs_in(protocol: &'static str) {
    needs!(Need::OpenSsl);
    needs!(Need::Tls);
    let issuer = self_signed(WITH_ALT_NAME);
    let authority = Authority::new();
    fs::copy(issuer.certificate(), authority.file()).unwrap();
    let builder = RedisServer::builder().config("tls-protocols", protocol);
    let server = builder.tls(&issuer, &authority).start();
    let url = format!("rediss://{}?connect-timeout=20s", server.tls_address());
    let url = trusting(&url, &issuer, "store.test");

    for key in ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-256", "ed25519"] {
        let client = client_of_version_1(&issuer, key);
        lock_at(&format!("{url}&{}", client.parameters())).await.expect(key);
    }

    // The server does check the certificate.
    let stranger = client_of_version_1(&self_signed(""), "ed25519");
    lock_at(&format!("{url}&{}", stranger.parameters())).await.unwrap_err();
}

#[test(wire = [1, 3])]
async fn an_unusable_client_certificate_or_key_is_named_with_its_cause(version: u8) {
    needs!(Need::OpenSsl);
    let issuer = self_signed("");
    let encrypt = r#"-in "$KEY" -aes128 -passout pass:hunter2 -out new; mv new "$KEY""#;
    let garbage = |label| format!("printf '%s\\n' '-----BEGIN {label}-----' AAAA '-----END {label}-----'");
    let new_key = |options| format!(r#"openssl genpkey -algorithm {options} -out "$KEY""#);
    let [certificate, key]: [fn(&Identity) -> &Path; 2] = [Identity::certificate, Identity::key];

    for (damage, file, cause) in [
        (r#": >"$CERT""#.to_owned(), certificate, "no certificate"),
        (r#"cp "$KEY" "$CERT""#.to_owned(), certificate, "no certificate"),
        (garbage("CERTIFICATE") + r#" >"$CERT""#, certificate, "damaged"),
        (r#": >"$KEY""#.to_owned(), key, "no private key"),
        (garbage("PRIVATE KEY") + r#" >"$KEY""#, key, "damaged"),
        (format!("openssl pkey {encrypt}"), key, "encrypted"),
        (format!("openssl ec {encrypt}"), key, "encrypted"),
        (new_key("ec -pkeyopt ec_paramgen_curve:P-256"), key, "does not belong"),
        (new_key("ed25519"), key, "does not belong"),
        (new_key("ed448"), key, "unsupported"),
    ] {
        let client = match version {
            1 => client_of_version_1(&issuer, "ec -pkeyopt ec_paramgen_curve:P-256"),
            _ => Authority::new().issue(&["shop"]),
        };
        run_script(&client, &damage);

        let error = Keeper::connect_lazy(&format!("rediss://{}?{}", free_address(), client.parameters()));

        let message = error.expect_err(&damage).to_string();
        let named = format!("{} cannot be used", file(&client).display());
        assert!(
            message.contains(&named) && message.contains(cause),
            "{damage}: {message}"
        );
    }
}

/// Starts a server that presents the certificate of `victim`, but signs its handshakes with another key.
fn impostor_of(victim: &Identity, version: &'static SupportedProtocolVersion) -> SocketAddr {
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but is quick to build")]
    let provider = rustls::crypto::ring::default_provider();
    let copied = CertificateDer::from_pem_file(victim.certificate()).unwrap();
    let other_key = PrivateKeyDer::from_pem_file(Identity::self_signed(&[]).key()).unwrap();
    let forged = CertifiedKey::new(vec![copied], provider.key_provider.load_private_key(other_key).unwrap());
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(forged)));

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut connection = ServerConnection::new(Arc::new(config.clone())).unwrap();
            drop(connection.complete_io(&mut stream));
        }
    });
    address
}

/// A certificate is public. Only the signature of the handshake shows that the server has its key.
#[test(wire = [&TLS12, &TLS13])]
async fn a_copied_certificate_without_its_key_is_rejected(version: &'static SupportedProtocolVersion) {
    let authority = Authority::new();
    let impostor = impostor_of(&authority.issue(&["127.0.0.1"]), version);

    let error = lock_at(&format!("rediss://{impostor}?{}", authority.parameter()))
        .await
        .unwrap_err();

    assert!(error.to_string().contains("BadSignature"), "{error}");
}
