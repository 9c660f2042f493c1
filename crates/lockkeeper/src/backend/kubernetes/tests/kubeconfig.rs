//! The contexts of a kubeconfig. The CLI's tests cover how its files are found.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{assert_matches, fs, thread};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt;
use futures_util::future::join_all;
use lockkeeper_testkit::{Authority, KubernetesCluster};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::http::HttpTransport;
use crate::backend::kubernetes::kubeconfig::context_in;
use crate::backend::kubernetes::program::{self, LoginGroup};
use crate::backend::kubernetes::transport::{ApiRequest, ApiTraffic, ApiTransport};
use crate::connect::TlsSettings;
use crate::connect::url::ServerUrl;
use crate::engine::Cause;
use crate::{Effect, Error, Keeper, Refusal};

const URL: &str = "kubernetes://?context=ours";

/// The verbs that an election needs on its Lease.
const ELECT: [&str; 3] = ["get", "create", "update"];

/// Parses `url` with a kubeconfig that has the context `ours`, and another as its current one.
fn parse(url: &str, cluster: &Value, user: &Value) -> Result<KubernetesConfig, Error> {
    let kubeconfig = json!({
        "current-context": "production",
        "contexts": [
            { "name": "production", "context": { "cluster": "production", "user": "production" } },
            { "name": "ours", "context": { "cluster": "ours", "user": "ours", "namespace": "shop" } },
            { "name": "broken", "context": { "cluster": "absent" } },
            { "name": "ghost", "context": { "cluster": "ours", "user": "absent" } },
        ],
        "clusters": [
            { "name": "production", "cluster": { "server": "https://production.invalid" } },
            { "name": "ours", "cluster": cluster },
        ],
        "users": [{ "name": "production", "user": { "token": "of-production" } }, { "name": "ours", "user": user }],
    });

    let url = ServerUrl::parse(url, &["context"])?;
    let tls = TlsSettings::read(&url.parameters, "kubernetes+http", true)?.unwrap();
    let name = url.parameters.get("context").unwrap();
    KubernetesConfig::new(
        &url,
        context_in(serde_json::from_value(kubeconfig).unwrap(), name, tls)?,
    )
}

fn parse_user(user: &Value) -> KubernetesConfig {
    parse(URL, &json!({ "server": "https://api.invalid" }), user).unwrap()
}

fn config_on(cluster: &KubernetesCluster, namespace: &str, user: &Value) -> KubernetesConfig {
    let server = format!("https://{}", cluster.address());
    let cluster = json!({ "server": server, "certificate-authority-data": inline(cluster.ca_file()) });
    parse(&format!("kubernetes:///{namespace}?context=ours"), &cluster, user).unwrap()
}

async fn connect(cluster: &KubernetesCluster, namespace: &str, user: &Value) -> Result<Keeper, Error> {
    let (keeper, _) = Keeper::builder().build_on_kubernetes(config_on(cluster, namespace, user))?;
    keeper.connected().await
}

fn inline(file: &Path) -> String {
    STANDARD.encode(fs::read(file).unwrap())
}

/// A user whose login program is a shell script, which gets `argument` as `$0`.
fn user_with_script(script: &str, argument: &Path) -> Value {
    let exec = json!({ "command": "sh", "args": ["-c", script, argument], "interactiveMode": "Never" });
    json!({ "exec": exec })
}

/// A login program that prints a token from a file, and counts its runs.
struct TokenPrinter(TempDir);

impl TokenPrinter {
    fn new(token: &str) -> Self {
        let printer = Self(TempDir::new().unwrap());
        printer.set_token(token);
        printer
    }

    fn set_token(&self, token: &str) {
        let credential = json!({ "kind": "ExecCredential", "status": { "token": token } });
        fs::write(self.0.path().join("credential"), credential.to_string()).unwrap();
    }

    /// The user whose program runs `first` before it prints.
    fn user(&self, first: &str) -> Value {
        let script = format!(r#"exec 2>/dev/null; cd "$0" || exit; echo >>runs; {first}; cat credential"#);
        user_with_script(&script, self.0.path())
    }

    fn runs(&self) -> usize {
        fs::read(self.0.path().join("runs")).map_or(0, |lines| lines.len())
    }
}

#[test]
async fn the_named_context_supplies_what_the_url_leaves_open() {
    let user = json!({ "token": "ours" });
    for (url, server, address, namespace, token) in [
        (URL, "https://api", "api:443", "shop", Some("ours")),
        (URL, "https://[fd00::1]:6443/", "[fd00::1]:6443", "shop", Some("ours")),
        (URL, "http://127.0.0.1:8001", "127.0.0.1:8001", "shop", None),
        (
            "kubernetes://:given@/other?context=ours",
            "https://api",
            "api:443",
            "other",
            Some("given"),
        ),
        (
            "kubernetes://?context=production",
            "https://api",
            "production.invalid:443",
            "default",
            Some("of-production"),
        ),
    ] {
        let config = parse(url, &json!({ "server": server }), &user).unwrap();
        assert_eq!(&*config.address(), address, "{url}, {server}");
        assert_eq!(&*config.namespace, namespace, "{url}, {server}");
        assert_eq!(&*config.base_path, "", "{url}, {server}");
        assert_eq!(
            config.current_token().await.unwrap().as_deref(),
            token,
            "{url}, {server}"
        );
    }
}

#[test]
fn an_unusable_context_gets_advice_without_its_secrets() {
    let api = json!({ "server": "https://api" });
    let token = json!({ "token": "hunter2" });
    for (context, cluster, user, advice) in [
        ("", &api, &token, r#"["production", "ours", "broken", "ghost"]"#),
        ("Ours", &api, &token, r#"no context "Ours""#),
        ("broken", &api, &token, r#"lacks the cluster "absent""#),
        ("ghost", &api, &token, r#"lacks the user "absent""#),
        ("a+b", &api, &token, "%2B"),
        (
            "ours",
            &api,
            &json!({ "tokenFile": "/nonexistent" }),
            "correct tokenFile",
        ),
        ("ours", &json!({}), &token, "url is missing"),
        ("ours", &json!({ "server": "api:6443" }), &token, "https://"),
        (
            "ours",
            &json!({ "server": "https://api", "proxy-url": "http://hunter2" }),
            &token,
            "proxy-url",
        ),
        (
            "ours",
            &json!({ "server": "https://api", "insecure-skip-tls-verify": true }),
            &token,
            "tls-ca=FILE",
        ),
        (
            "ours",
            &api,
            &json!({ "client-key-data": "hunter2!" }),
            "client-key-data is not Base64",
        ),
        ("ours", &api, &json!({ "client-key-data": "hunter22" }), "both"),
        (
            "ours",
            &api,
            &json!({ "client-certificate-data": "hunter22", "client-key-data": "hunter22" }),
            "the kubeconfig's client-key-data cannot be used",
        ),
    ] {
        let checked = parse(&format!("kubernetes://?context={context}"), cluster, user).and_then(|it| it.check());
        let message = checked.unwrap_err().to_string();
        assert!(message.contains(advice), "{advice}: {message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
async fn an_empty_field_is_unset_and_base64_may_be_wrapped() {
    let authority = Authority::new();
    let identity = authority.issue(&[]);
    let wrapped = |file: &Path| {
        let data = inline(file);
        let lines = data.as_bytes().chunks(76).map(|line| str::from_utf8(line).unwrap());
        lines.collect::<Vec<_>>().join("\r\n") + "\n"
    };
    let printer = TokenPrinter::new("printed");
    let mut cluster = json!({ "server": "https://api", "certificate-authority-data": wrapped(authority.file()) });
    let mut user = printer.user("true");
    user["client-certificate-data"] = wrapped(identity.certificate()).into();
    user["client-key-data"] = wrapped(identity.key()).into();
    parse(URL, &cluster, &user).unwrap().check().unwrap();

    let of_user = "token tokenFile as client-certificate client-certificate-data client-key client-key-data";
    let of_cluster = "proxy-url tls-server-name certificate-authority certificate-authority-data";
    for (section, fields) in [(&mut user, of_user), (&mut cluster, of_cluster)] {
        for field in fields.split(' ') {
            section[field] = "".into();
        }
    }
    let config = parse(URL, &cluster, &user).unwrap();

    config.check().unwrap();
    assert_eq!(config.current_token().await.unwrap().unwrap(), "printed");
    assert!(config.headers.is_empty());
    assert_eq!(config.options.tls.unwrap().server_name, None);
}

#[test]
async fn a_login_program_gets_its_variables_and_the_request() {
    let script = r#"case $KUBERNETES_EXEC_INFO in *'"server":"https://api.invalid"'*)
        echo "{\"status\": {\"token\": \"$PROFILE\"}}"; esac"#;
    let mut user = user_with_script(script, Path::new("login"));
    user["exec"]["env"] = json!([{ "name": "PROFILE", "value": "staging" }]);
    user["exec"]["provideClusterInfo"] = true.into();

    assert_eq!(parse_user(&user).current_token().await.unwrap().unwrap(), "staging");
}

#[test]
async fn a_login_program_may_print_json_or_yaml() {
    for printed in [
        "kind: ExecCredential\nspec: {}\nstatus:\n  expirationTimestamp: '2999-01-01T00:00:00Z'\n  token: k8s.a/b\n",
        "---\r\n# a comment\r\nstatus: {token: 'k8s.a/b'}\r\n",
        "{\n\t\"status\": {\n\t\t\"token\":\t\"k8s.a/b\"\n\t}\n}\n",
        r#"{"spec":{"name":"\ud83d\ude00"},"status":{"token":"k8s.a\/\u0062"}}"#,
    ] {
        let user = user_with_script(r#"printf %s "$0""#, Path::new(printed));

        let token = parse_user(&user).current_token().await;

        assert_eq!(token.expect(printed).unwrap(), "k8s.a/b");
    }
}

#[test]
async fn the_path_in_a_kubeconfig_is_only_passed_on() {
    let folder = TempDir::new().unwrap();
    for impostor in ["sh", "lockkeeper-absent"] {
        symlink("/usr/bin/false", folder.path().join(impostor)).unwrap();
    }

    for path in [folder.path().to_str().unwrap(), "/nonexistent", ""] {
        let mut user = user_with_script(r#"echo "{\"status\": {\"token\": \"in $PATH\"}}""#, Path::new("login"));
        user["exec"]["env"] = json!([{ "name": "PATH", "value": path }]);
        let token = parse_user(&user).current_token().await;
        assert_eq!(token.unwrap().unwrap(), format!("in {path}"));

        user["exec"]["command"] = "lockkeeper-absent".into();
        let error = parse_user(&user).current_token().await.unwrap_err();
        assert!(format!("{error:?}").contains("is it installed"), "{error:?}");
    }
}

#[test]
async fn a_missing_login_program_shows_its_install_hint() {
    for command in ["lockkeeper-absent", "/nonexistent/login", "/etc/passwd", ""] {
        let user = json!({ "exec": { "command": command, "installHint": "Run:\nbrew install login\n" } });

        let error = parse_user(&user).current_token().await.unwrap_err();

        assert!(format!("{error:?}").contains("Run: brew install login"), "{error:?}");
        assert!(!error.is_transient(), "{error:?}");
    }
}

/// The browser keeps the program's standard error, and waits for the test on a named pipe.
#[test(model = [LoginGroup::Own, LoginGroup::Shared])]
fn a_browser_that_a_login_program_has_started_is_neither_awaited_nor_ended(group: LoginGroup) {
    let folder = TempDir::new().unwrap();
    let pipe = folder.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let script = r#"(echo alive >"$0") >/dev/null & echo '{"status": {"token": "ours"}}'"#;
    let exec = serde_json::from_value(user_with_script(script, &pipe)["exec"].clone()).unwrap();

    let token = program::run(&exec, group, Duration::from_secs(20));

    assert_eq!(token.unwrap(), "ours");
    assert_eq!(fs::read(pipe).unwrap(), b"alive\n");
}

/// The program's child keeps a pipe open, so its end shows.
#[test(timed)]
fn a_login_program_that_hangs_is_ended_with_its_children() {
    let folder = TempDir::new().unwrap();
    let pipe = folder.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let user = user_with_script(r#"sleep 100 >"$0"; true"#, &pipe);
    let exec = serde_json::from_value(user["exec"].clone()).unwrap();
    let reader = thread::spawn(move || fs::read(pipe).unwrap());
    let began = Instant::now();

    let failure = program::run(&exec, LoginGroup::Own, Duration::from_secs(2)).unwrap_err();

    assert!(format!("{failure:?}").contains("run `kubectl` once"), "{failure:?}");
    reader.join().unwrap();
    assert!(began.elapsed() < Duration::from_secs(50));
}

#[test]
async fn what_only_kubectl_can_do_points_to_its_proxy() {
    let cluster = json!({ "server": "https://api" });
    let damaged = json!({ "client-certificate-data": "hunter22", "client-key-data": "hunter22" });
    let google = json!({ "auth-provider": { "name": "gcp" } });
    for user in [damaged, google] {
        let checked = parse(URL, &cluster, &user).and_then(|config| config.check());
        assert!(checked.unwrap_err().to_string().contains("`kubectl proxy`"), "{user}");
    }
}

#[test(stores)]
async fn an_expired_oidc_token_points_to_kubectl_proxy() {
    let cluster = KubernetesCluster::shared().await;
    let user = |token| json!({ "auth-provider": { "name": "oidc", "config": { "id-token": token } } });

    connect(cluster, "default", &user(KubernetesCluster::ADMIN_TOKEN))
        .await
        .unwrap();
    let error = connect(cluster, "default", &user("expired")).await.unwrap_err();

    assert!(error.to_string().contains("`kubectl proxy`"), "{error}");
}

#[test(stores)]
async fn a_forbidden_token_is_replaced_at_most_once_a_minute() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let printer = TokenPrinter::new(&cluster.account(&namespace, "app", &["get"], &[]).await);
    let transport = HttpTransport::new(config_on(cluster, &namespace, &printer.user("true")));
    let status = async || {
        let request = ApiRequest::Get("/api/v1/namespaces".to_owned());
        let reply = transport.send(request, ApiTraffic::Other, Duration::from_mins(1)).await;
        reply.unwrap().status
    };

    assert_eq!([status().await, status().await], [403, 403]);
    printer.set_token(KubernetesCluster::ADMIN_TOKEN);
    assert_eq!((status().await, printer.runs()), (403, 1));

    tokio::time::pause();
    tokio::time::advance(Duration::from_mins(1)).await;
    tokio::time::resume();
    assert_eq!((status().await, printer.runs()), (200, 2));
}

#[test]
async fn a_token_file_may_end_in_a_newline_and_is_read_again() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("token");
    fs::write(&file, "").unwrap();
    let config = parse_user(&json!({ "tokenFile": file }));

    for (text, token) in [("first\n", "first"), ("rotated\r\n", "rotated")] {
        fs::write(&file, text).unwrap();
        assert_eq!(config.current_token().await.unwrap().unwrap(), token);
    }
}

#[test]
async fn a_crowd_shares_one_login_which_outlasts_its_first_request() {
    let printer = TokenPrinter::new("hunter2");
    let config = parse_user(&printer.user("true"));

    // This request starts the program, and is dropped at once.
    drop(config.current_token().now_or_never());
    for token in join_all((0..100).map(|_| config.current_token())).await {
        assert_eq!(token.unwrap().unwrap(), "hunter2");
    }

    assert_eq!(printer.runs(), 1);
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[test]
async fn a_failed_login_names_its_cause_without_the_programs_output() {
    let certificate = r#"echo '{"status": {"clientCertificateData": "a", "clientKeyData": "hunter2"}}'"#;
    let script = |script| user_with_script(script, Path::new("hunter2"));
    // The last column says whether a retry may help.
    for (user, cause, is_transient) in [
        (
            json!({ "exec": { "command": "lockkeeper-absent" } }),
            "is it installed",
            false,
        ),
        (script("echo hunter2; exit 3"), "failed with exit status: 3", true),
        (script("echo hunter2"), "ExecCredential", true),
        (script("echo 'status: {token: hunter2'"), "ExecCredential", true),
        (script("true"), "ExecCredential", true),
        (script(certificate), "client certificate", false),
    ] {
        let error = parse_user(&user).current_token().await.unwrap_err();
        let message = format!("{error:?}");
        assert_eq!(error.is_transient(), is_transient, "{message}");
        assert!(message.contains("login program"), "{message}");
        assert!(message.contains(cause), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
async fn a_failed_login_is_tried_again() {
    let printer = TokenPrinter::new("second");
    let config = parse_user(&printer.user("mkdir failed && exit 1"));

    assert!(config.current_token().await.is_err());
    assert_eq!(config.current_token().await.unwrap().unwrap(), "second");
}

#[test(stores)]
async fn a_rejected_token_is_replaced_without_an_error() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();

    // The first token is rejected, as an expired one is.
    let printer = TokenPrinter::new("expired");
    let config = config_on(cluster, &namespace, &printer.user("true"));
    config.current_token().await.unwrap();
    printer.set_token(&cluster.account(&namespace, "app", &ELECT, &[]).await);

    let (keeper, _) = Keeper::builder().build_on_kubernetes(config).unwrap();
    let leadership = keeper.election("janitor").campaign().await.unwrap();
    leadership.unlock().await.unwrap();

    assert_eq!(printer.runs(), 2);
}

#[test(stores)]
async fn a_login_that_stays_rejected_is_reported() {
    let cluster = KubernetesCluster::shared().await;
    let printer = TokenPrinter::new("revoked");

    let connected = connect(cluster, "default", &printer.user("true")).await;

    assert_matches!(
        connected,
        Err(Error::Refused {
            refusal: Refusal::Permission,
            ..
        })
    );
    assert_eq!(printer.runs(), 2);
}

#[test(timed)]
async fn a_timeout_during_a_login_does_not_blame_the_server() {
    let printer = TokenPrinter::new("late");
    let transport = HttpTransport::new(parse_user(&printer.user("sleep 1")));
    let request = ApiRequest::Put("/".to_owned(), String::new());

    let reply = transport
        .send(request, ApiTraffic::Leader, Duration::from_millis(1))
        .await;

    let error = reply.err().unwrap();
    assert_matches!(&error.cause, Cause::Unreachable(detail) if detail.contains("no token from the kubeconfig's login"));
    assert_eq!(error.effect, Effect::None);
}

/// Connecting has four seconds by default.
#[test(timed)]
async fn connecting_waits_for_a_slow_login() {
    let cluster = KubernetesCluster::shared().await;
    let printer = TokenPrinter::new(KubernetesCluster::ADMIN_TOKEN);

    connect(cluster, "default", &printer.user("sleep 5")).await.unwrap();
}

#[test(stores)]
async fn a_client_certificate_logs_in() {
    let cluster = KubernetesCluster::shared().await;
    let identity = cluster.admin_identity();
    let user = json!({
        "client-certificate-data": inline(identity.certificate()),
        "client-key-data": inline(identity.key()),
    });

    let keeper = connect(cluster, &cluster.fresh_namespace(), &user).await.unwrap();

    drop(keeper.election("janitor").campaign().await.unwrap());
}

#[test(stores)]
async fn an_impersonating_user_has_only_the_others_rights() {
    let cluster = KubernetesCluster::shared().await;
    let user = json!({ "token": KubernetesCluster::ADMIN_TOKEN, "as": "visitor" });
    let keeper = connect(cluster, "default", &user).await.unwrap();

    let leader = keeper.election("janitor").leader().await;

    assert_matches!(leader, Err(Error::Refused { detail, .. }) if detail.contains("visitor"));
}

#[test(stores)]
async fn the_path_of_the_server_precedes_each_request() {
    let cluster = KubernetesCluster::shared().await;
    let server = json!({ "server": format!("https://{}/gateway/", cluster.address()) });
    let url = format!("{URL}&tls-ca={}", cluster.ca_file().display());
    let user = json!({ "token": KubernetesCluster::ADMIN_TOKEN, "as": "visitor" });
    let (keeper, _) = Keeper::builder()
        .build_on_kubernetes(parse(&url, &server, &user).unwrap())
        .unwrap();

    let leader = keeper.election("janitor").leader().await;

    // The server's refusal quotes the path.
    assert_matches!(leader, Err(Error::Refused { detail, .. }) if detail.contains("\"/gateway/apis/"));
}
