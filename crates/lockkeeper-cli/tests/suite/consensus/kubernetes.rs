//! The CLI on a real Kubernetes API server.

use std::path::{Path, PathBuf};
use std::{env, fs};

use lockkeeper_testkit::{KubernetesCluster, Process, free_address};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{assert_contains, assert_exit, show, wait_for_exit_code, wait_for_token};
use crate::console::fixture::{TIMEOUT, lockkeeper, text};
use crate::exit;

#[test(stores)]
async fn an_operator_lists_watches_and_frees_a_lease_of_another_library() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let url = format!("kubernetes+http://{}/{namespace}", cluster.proxy_address());
    let spec = json!({ "holderIdentity": "pod-7_go", "leaseDurationSeconds": 3_600 });
    cluster.request_lease(
        "PUT",
        &namespace,
        "janitor",
        &json!({ "metadata": { "name": "janitor" }, "spec": spec }),
    );

    assert_contains(&assert_exit(0, &url, "show janitor"), "pod-7_go");
    assert_contains(&assert_exit(0, &url, "ls"), "janitor");

    let mut command = lockkeeper(&url);
    command.args(["watch", "--json"]);
    let mut watch = Process::from_command(command).unwrap();
    assert_contains(&watch.next_line(TIMEOUT).await.unwrap(), "added");

    assert_exit(0, &url, "unlock --force janitor");
    assert_contains(&watch.next_line(TIMEOUT).await.unwrap(), "removed");
    assert_eq!(show(&url, "janitor")["state"], "free");

    // Usage errors: Kubernetes restricts the names, and a bare URL works only in a pod.
    assert_contains(
        &assert_exit(exit::USAGE, &url, "elect lock:janitor -- true"),
        "lower-case",
    );
    assert_contains(
        &assert_exit(exit::USAGE, "kubernetes://", "elect janitor -- true"),
        "kubectl proxy",
    );
}

/// Runs a command line with this kubeconfig, and returns its exit code and all its output.
fn run_with_kubeconfig(kubeconfig: &Path, url: &str, line: &str) -> (Option<i32>, String) {
    let mut command = lockkeeper(url);
    command.env("KUBECONFIG", kubeconfig).args(line.split(' '));
    let output = command.output().unwrap();
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

#[test(stores)]
async fn an_operator_uses_a_context_that_kubectl_has_written() {
    // EKS names its contexts like this, and kubeadm's have an `@`.
    const CONTEXT: &str = "admin@arn:aws:eks:eu-west-1:1:cluster/shop";

    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let folder = TempDir::new().unwrap();
    let kubeconfig = folder.path().join("config");
    let credential = folder.path().join("credential");
    let status = json!({ "token": KubernetesCluster::ADMIN_TOKEN, "expirationTimestamp": "2999-01-01T00:00:00Z" });
    fs::write(&credential, json!({ "status": status }).to_string()).unwrap();

    let server = format!("--server=https://{}", cluster.address());
    let ca = format!("--certificate-authority={}", cluster.ca_file().display());
    let argument = format!("--exec-arg={}", credential.display());
    let version = "--exec-api-version=client.authentication.k8s.io/v1";
    for arguments in [
        &["set-cluster", "shop", &server, &ca, "--embed-certs"][..],
        &["set-credentials", "admin", "--exec-command=cat", &argument, version],
        &[
            "set-context",
            CONTEXT,
            "--cluster=shop",
            "--user=admin",
            "--namespace",
            &namespace,
        ],
        &["use-context", CONTEXT],
    ] {
        let mut kubectl = cluster.bare_kubectl();
        kubectl.env("KUBECONFIG", &kubeconfig).arg("config").args(arguments);
        assert!(kubectl.output().unwrap().status.success(), "{arguments:?}");
    }

    // kubectl skips a listed file that is missing.
    let kubeconfig = PathBuf::from(env::join_paths([folder.path().join("absent"), kubeconfig]).unwrap());
    let url = format!("kubernetes://?context={CONTEXT}");
    for (line, part) in [
        ("elect --once janitor -- echo leading", "leading"),
        ("show janitor", "free"),
        ("doctor", "Kubernetes v1."),
    ] {
        let (code, output) = run_with_kubeconfig(&kubeconfig, &url, line);
        assert_eq!(code, Some(0), "{line}: {output}");
        assert_contains(&output, part);
    }
    assert_eq!(cluster.lease(&namespace, "janitor")["spec"]["leaseTransitions"], 1);

    // The current context is never used by itself.
    let (code, output) = run_with_kubeconfig(&kubeconfig, "kubernetes://", "show janitor");
    assert_eq!(code, Some(exit::USAGE));
    assert_contains(&output, "?context=NAME");
}

#[test]
fn an_unreadable_kubeconfig_is_named_and_not_quoted() {
    let folder = TempDir::new().unwrap();
    let malformed = folder.path().join("malformed");
    fs::write(&malformed, "users:\n- name: a\n  user: {token: hunter2\n").unwrap();

    for (kubeconfig, cause) in [(malformed, "malformed: line"), (folder.path().join("absent"), "absent")] {
        let (code, output) = run_with_kubeconfig(&kubeconfig, "kubernetes://?context=a", "show janitor");
        assert_eq!(code, Some(exit::USAGE), "{output}");
        assert_contains(&output, cause);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test(stores)]
async fn the_advice_that_replaces_run_ends_with_its_command() {
    let cluster = KubernetesCluster::shared().await;
    let url = cluster.url(&cluster.fresh_namespace());

    let message = assert_exit(exit::USAGE, &url, "run migration -- true");
    let (_, advice) = message.split_once("`lockkeeper ").unwrap();
    let (advice, _) = advice.split_once('`').unwrap();
    let mut command = lockkeeper(&url);
    command.args(advice.split(' ')).args(["migration", "--", "true"]);

    assert_eq!(
        wait_for_exit_code(Process::from_command(command).unwrap()).await,
        Some(0)
    );
}

#[test(stores)]
async fn the_doctor_names_what_is_missing_and_stores_nothing() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();

    // The columns are the account, the verbs that it may use, and the doctor's exit code and finding.
    for (account, verbs, code, finding) in [
        ("reader", &["get", "watch", "list"][..], exit::BROKEN, "permissions"),
        ("updater", &["get", "update"], exit::BROKEN, "permissions"),
        ("poller", &["get", "create", "update"], 0, "no-signals"),
    ] {
        let account_token = cluster.account(&namespace, account, verbs, &[]).await;
        let url = cluster.url_of(cluster.address(), &namespace, &account_token);
        assert_contains(&assert_exit(code, &url, "doctor --json"), finding);
    }

    assert_contains(
        &assert_exit(exit::BROKEN, &cluster.url("absent"), "doctor"),
        "does not exist",
    );
    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    assert_eq!(cluster.request("GET", &leases, &Value::Null)["items"], json!([]));
}

#[test(timed)]
async fn a_killed_or_frozen_leader_is_replaced_after_its_command_has_ended() {
    let cluster = KubernetesCluster::shared().await;
    let url = cluster.url(&cluster.fresh_namespace());

    let candidate = || {
        let mut command = lockkeeper(&url);
        command.args("elect --lease 3s janitor --".split(' '));
        // The command prints its process id, where others print their token.
        command.args(["sh", "-c", "echo started $$; exec cat"]);
        Process::from_command(command).unwrap()
    };

    let is_running = |pid: u64| {
        let state = fs::read_to_string(format!("/proc/{pid}/stat"));
        state.is_ok_and(|state| !state.contains(") Z "))
    };

    let mut killed = candidate();
    let first_command = wait_for_token(&mut killed).await;
    let mut frozen = candidate();

    killed.kill().unwrap();
    let second_command = wait_for_token(&mut frozen).await;
    assert!(!is_running(first_command), "two holders");

    let mut last = candidate();
    frozen.freeze();
    wait_for_token(&mut last).await;
    assert!(!is_running(second_command), "two holders");
}

/// Writes a kubeconfig with the context `a`, whose server does not exist.
pub(super) fn write_kubeconfig(folder: &TempDir, user: &Value) -> PathBuf {
    let kubeconfig = json!({
        "contexts": [{ "name": "a", "context": { "cluster": "a", "user": "a" } }],
        "clusters": [{ "name": "a", "cluster": { "server": format!("https://{}", free_address()) } }],
        "users": [{ "name": "a", "user": user }],
    });
    let file = folder.path().join("config");
    fs::write(&file, kubeconfig.to_string()).unwrap();
    file
}

#[test(wire)]
fn an_unreachable_server_behind_a_proxy_points_to_kubectl_proxy() {
    let folder = TempDir::new().unwrap();
    // `kube` turns this empty path into the file's folder.
    let kubeconfig = write_kubeconfig(&folder, &json!({ "token": "any", "tokenFile": "" }));

    let mut command = lockkeeper("kubernetes://?context=a");
    let proxy = format!("http://{}", free_address());
    command.env("KUBECONFIG", kubeconfig).env("HTTPS_PROXY", proxy);
    let output = command.args(["show", "janitor"]).output().unwrap();

    assert_eq!(output.status.code(), Some(exit::UNREACHABLE));
    assert_contains(&text(&output.stderr), "`kubectl proxy`");
}
