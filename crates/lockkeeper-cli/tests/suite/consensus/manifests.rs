//! The manifests of `examples/kubernetes`, on a real API server.
//!
//! No node runs the pods, so the tests take each pod's account and command from the server, and run the CLI themselves.

use std::process::Output;

use lockkeeper_testkit::{KubernetesCluster, Process, RedisServer, wait_until};
use serde_json::{Value, json};

use super::{assert_contains, assert_exit, show, start, start_holding, wait_for_exit_code, wait_for_token};
use crate::console::fixture::{TIMEOUT, lockkeeper, run, text};
use crate::exit;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/kubernetes");

/// A namespace in which `kubectl` fails for a workload that violates the restricted Pod Security profile.
struct RestrictedNamespace {
    cluster: &'static KubernetesCluster,
    name: &'static str,
}

impl RestrictedNamespace {
    async fn create(name: &'static str) -> Self {
        // The `enforce` label would check only pods, and not their templates.
        let metadata = json!({ "name": name, "labels": { "pod-security.kubernetes.io/warn": "restricted" } });
        let cluster = KubernetesCluster::shared().await;
        cluster.request("POST", "/api/v1/namespaces", &json!({ "metadata": metadata }));
        Self { cluster, name }
    }

    fn kubectl(&self, line: &str) -> Output {
        let mut kubectl = self.cluster.kubectl();
        kubectl.args(["--warnings-as-errors", "--namespace", self.name]);
        kubectl.args(line.split(' ')).current_dir(FOLDER).output().unwrap()
    }

    /// Applies a file or a folder. The server itself rejects unknown fields.
    fn apply(&self, path: &str) {
        let output = self.kubectl(&format!("apply --validate=strict -f {path}"));
        assert!(output.status.success(), "{output:?}");
    }

    fn spec_of(&self, object: &str) -> Value {
        let output = self.kubectl(&format!("get -o json {object}"));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["spec"].take()
    }

    /// What the container's `kubernetes://` stands for, once the pod's account may read the Lease `lease`.
    async fn url_in(&self, pod: &Value, container: &Value, lease: &str) -> String {
        assert_eq!(
            container["env"],
            json!([{ "name": "LOCKKEEPER_URL", "value": "kubernetes://" }])
        );

        let account = pod["serviceAccountName"].as_str().unwrap();
        let token = self.cluster.token_of(self.name, account, "get", lease).await;
        self.cluster.url_of(self.cluster.address(), self.name, &token)
    }
}

/// The CLI's arguments in the `command` of a container or a probe, without the user's program.
fn arguments_of(container: &Value) -> Vec<&str> {
    let command = container["command"].as_array().unwrap();
    assert_eq!(command[0], "lockkeeper");

    let words = command[1..].iter().map(|word| word.as_str().unwrap());
    words.take_while(|word| *word != "--").collect()
}

#[test(stores)]
async fn every_manifest_passes_the_restricted_profile() {
    let namespace = RestrictedNamespace::create("all-manifests").await;

    namespace.apply(".");

    let unrestricted = namespace.kubectl("create deployment plain --image=plain");
    assert!(!unrestricted.status.success(), "the profile is not checked");
    assert_contains(&text(&unrestricted.stderr), "would violate PodSecurity");
}

#[test(stores)]
async fn the_leaders_manifest_elects_one_leader() {
    let namespace = RestrictedNamespace::create("leader").await;
    namespace.apply("leader.yaml");
    let pod = &namespace.spec_of("deployment/janitor")["template"]["spec"];
    let container = &pod["containers"][0];
    let url = namespace.url_in(pod, container, "janitor").await;
    let elect = arguments_of(container).join(" ");
    assert_eq!(
        container["command"],
        json!(["lockkeeper", "elect", "--once", "janitor", "--", "./work"])
    );

    let report = assert_exit(0, &url, "doctor --name janitor");
    // P14 is the row for Kubernetes in the guide's table of guarantees.
    assert!(report.contains("P14"), "{report}");
    assert!(!report.contains("cannot watch"), "{report}");

    let mut first = start(&url, &elect);
    let term = wait_for_token(&mut first).await;
    let mut second = start(&url, &elect);

    let found = show(&url, "janitor");
    let process = &found["holders"][0]["process"];
    assert_eq!(found["token"], term);
    assert_eq!(process["pid"], first.pid());

    let listed = namespace.kubectl("get lease");
    assert_contains(&text(&listed.stdout), process["host"].as_str().unwrap());

    first.terminate();
    assert_eq!(wait_for_exit_code(first).await, Some(exit::BY_SIGTERM));
    assert!(wait_for_token(&mut second).await > term, "a token has fallen");
}

#[test(stores)]
async fn the_leaders_probe_passes_with_and_without_a_leader_but_not_without_write_access() {
    let namespace = RestrictedNamespace::create("probe").await;
    namespace.apply("leader.yaml");
    let pod = &namespace.spec_of("deployment/janitor")["template"]["spec"];
    let container = &pod["containers"][0];
    let url = namespace.url_in(pod, container, "janitor").await;
    let probe = arguments_of(&container["startupProbe"]["exec"]);

    assert!(run(&url, &probe).status.success());

    let _leader = start_holding(&url, "elect janitor").await;
    assert!(run(&url, &probe).status.success());

    let other_namespace = url.replace("/probe?", "/default?");
    assert!(!run(&other_namespace, &probe).status.success());

    let cluster = namespace.cluster;
    let reader = cluster.account(namespace.name, "reader", &["get", "watch"], &[]).await;
    let read_only = cluster.url_of(cluster.address(), namespace.name, &reader);
    assert_exit(0, &read_only, "show janitor");
    assert!(!run(&read_only, &probe).status.success());
}

/// Starts the probe that the README gives for other stores than Kubernetes.
fn start_readme_probe(url: &str) -> Process {
    let readme = std::fs::read_to_string(format!("{FOLDER}/README.md")).unwrap();
    let (_, rest) = readme.split_once("command: [lockkeeper, ").unwrap();
    let (arguments, _) = rest.split_once(']').unwrap();

    let mut command = lockkeeper(url);
    command.args(arguments.split(", ").map(|word| match word {
        "lockkeeper" => env!("CARGO_BIN_EXE_lockkeeper"),
        _ => word,
    }));
    Process::from_command(command).unwrap()
}

#[test(stores)]
async fn the_probe_for_redis_passes_beside_a_leader_and_another_probe() {
    let redis = RedisServer::start();
    let url = redis.url();
    let _leader = start_holding(&url, "elect janitor").await;
    let other_probe = start_holding(&url, "run janitor-probe").await;

    let probe = start_readme_probe(&url);
    wait_until("a waiter", TIMEOUT, async || {
        show(&url, "janitor-probe")["waiters"][0].is_object()
    })
    .await;
    other_probe.terminate();

    let code = wait_for_exit_code(probe).await;
    assert_in_time!(code == Some(0), "{code:?}");
}

#[test(stores)]
async fn the_probe_for_redis_fails_on_a_replica() {
    let replica = RedisServer::builder().config("replicaof", "127.0.0.1 1").start();
    assert_exit(0, &replica.url(), "show janitor");

    let probe = start_readme_probe(&replica.url());

    assert_ne!(wait_for_exit_code(probe).await, Some(0));
}

#[test(stores)]
async fn each_pod_runs_the_migration_and_gets_its_exit_code() {
    let namespace = RestrictedNamespace::create("migration").await;
    namespace.apply("migration.yaml");
    let pod = &namespace.spec_of("deployment/shop")["template"]["spec"];
    let container = &pod["initContainers"][0];
    let url = namespace.url_in(pod, container, "shop-migration").await;

    for (program, code) in [("true", 0), ("false", 1)] {
        let mut command = lockkeeper(&url);
        command.args(arguments_of(container)).args(["--", program]);
        let init_container = Process::from_command(command).unwrap();
        assert_eq!(wait_for_exit_code(init_container).await, Some(code));
    }
}

#[test(stores)]
async fn the_cron_job_gives_its_own_schedule_to_the_cli() {
    let namespace = RestrictedNamespace::create("cron-job").await;
    namespace.apply("cronjob.yaml");
    let cron_job = namespace.spec_of("cronjob/backup");
    let arguments = arguments_of(&cron_job["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]);

    for (option, field) in [("--once-per", "schedule"), ("--time-zone", "timeZone")] {
        let expected = format!("{option}={}", cron_job[field].as_str().unwrap());
        assert!(arguments.contains(&&*expected), "no {expected} in {arguments:?}");
    }

    // Neither an outage nor the previous night's hung run may cost a night.
    assert!(arguments.contains(&"--wait=1h"), "{arguments:?}");
    assert_eq!(cron_job["jobTemplate"]["spec"]["activeDeadlineSeconds"], 23 * 3_600);

    let redis = RedisServer::start();
    let output = run(&redis.url(), &[&arguments[..], &["--", "echo", "done"]].concat());
    assert_eq!(text(&output.stdout), "done\n", "{output:?}");
    assert_eq!(show(&redis.url(), "lock:backup")["kind"], "job");
}
