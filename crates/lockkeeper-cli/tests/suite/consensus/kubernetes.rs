//! The CLI on a real Kubernetes API server.

use std::io::Write;
use std::process::Stdio;

use lockkeeper_testkit::{KubernetesCluster, Process};
use serde_json::{Value, json};

use super::{assert_contains, assert_exit, show, start, wait_for_exit_code, wait_for_token};
use crate::console::fixture::{TIMEOUT, lockkeeper, text};
use crate::exit;

const GUIDE: &str = include_str!("../../../../lockkeeper/src/guide/kubernetes.md");

fn apply(cluster: &KubernetesCluster, namespace: &str, manifest: &str) {
    let mut kubectl = cluster.kubectl();
    // The server itself rejects unknown fields.
    kubectl.args(["apply", "--namespace", namespace, "--validate=strict", "-f", "-"]);
    let mut child = kubectl.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(manifest.as_bytes()).unwrap();
    assert!(child.wait().unwrap().success());
}

#[test(stores)]
async fn the_guides_manifest_elects_one_leader() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();

    let (_, manifest) = GUIDE.split_once("```yaml\n").unwrap();
    apply(cluster, &namespace, manifest.split_once("```").unwrap().0);

    // No node runs the pod, so the test takes its account and its command from the Deployment.
    let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments/janitor");
    let pod = cluster.request("GET", &path, &Value::Null)["spec"]["template"]["spec"].take();
    let container = &pod["containers"][0];
    assert_eq!(
        container["env"],
        json!([{ "name": "LOCKKEEPER_URL", "value": "kubernetes://" }])
    );
    assert_eq!(
        container["command"],
        json!(["lockkeeper", "elect", "--once", "janitor", "--", "./work"])
    );

    let account = pod["serviceAccountName"].as_str().unwrap();
    let account_token = cluster.token_of(&namespace, account, "get", "janitor").await;
    let url = cluster.url_of(cluster.address(), &namespace, &account_token);

    let report = assert_exit(0, &url, "doctor --name janitor");
    // P14 is the row for Kubernetes in the guide's table of guarantees.
    assert!(report.contains("P14"), "{report}");
    assert!(!report.contains("cannot watch"), "{report}");

    let mut first = start(&url, "elect --once janitor");
    let term = wait_for_token(&mut first).await;
    let mut second = start(&url, "elect --once janitor");

    let found = show(&url, "janitor");
    let process = &found["holders"][0]["process"];
    assert_eq!(found["token"], term);
    assert_eq!(process["pid"], first.pid());

    let listed = cluster
        .kubectl()
        .args(["get", "lease", "--namespace", &namespace])
        .output();
    assert_contains(&text(&listed.unwrap().stdout), process["host"].as_str().unwrap());

    first.terminate();
    assert_eq!(wait_for_exit_code(first).await, Some(exit::BY_SIGTERM));
    assert!(wait_for_token(&mut second).await > term, "a token has fallen");
}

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

    // Usage errors: Kubernetes has only elections, it restricts the names, and a bare URL works only in a pod.
    assert_contains(
        &assert_exit(exit::USAGE, &url, "run janitor -- true"),
        "lockkeeper elect",
    );
    assert_contains(
        &assert_exit(exit::USAGE, &url, "elect lock:janitor -- true"),
        "lower-case",
    );
    assert_contains(
        &assert_exit(exit::USAGE, "kubernetes://", "elect janitor -- true"),
        "kubectl proxy",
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
        let state = std::fs::read_to_string(format!("/proc/{pid}/stat"));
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
