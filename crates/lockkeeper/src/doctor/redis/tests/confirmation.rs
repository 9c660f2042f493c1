//! Diagnoses of the confirmation by replicas: with the default URL, with `replicas=N`, and where it is not possible.

use lockkeeper_testkit::{ManagedRedis, RedisCluster, ReplicatedGroup, Restriction};

use super::*;

/// The findings that say that a failover can lose a lock although every replica is up.
const UNCONFIRMED: [&str; 4] = [
    "cannot-confirm",
    "unconfirmed-replicas",
    "not-all-confirm",
    "old-master-goes-on",
];

/// Asserts that the report promises the default confirmation and no more, and does not advise `replicas=N`.
#[track_caller]
fn assert_confirms_by_default(report: &Diagnosis, row: &str) {
    let guarantee = report.guarantee.unwrap();
    assert_eq!(guarantee.id, row, "{report:#?}");
    assert!(guarantee.breaks.contains("excused or has just returned"), "{report:#?}");

    for id in UNCONFIRMED {
        assert_eq!(severity(report, id), None, "{report:#?}");
    }
    assert!(!format!("{report:?}").contains("replicas="), "{report:#?}");
}

/// Asserts a warning that names `refused`, and a guarantee that a failover breaks.
#[track_caller]
fn assert_cannot_confirm(report: &Diagnosis, refused: &str, rule: &str) {
    let found = finding(report, "cannot-confirm");
    assert_eq!(found.severity, Severity::Warning, "{found:?}");
    assert!(found.found.ends_with(&format!("refuses {refused}")), "{found:?}");
    assert!(found.remedy.contains(rule), "{found:?}");
    assert!(!report.guarantee.unwrap().deployment.contains("replicas confirm"));
}

/// Asserts a warning that names `refused`, and a guarantee with confirmed grants.
#[track_caller]
fn assert_cannot_excuse(report: &Diagnosis, refused: &str, rule: &str) {
    let found = finding(report, "cannot-excuse");
    assert_eq!(found.severity, Severity::Warning, "{found:?}");
    assert!(found.found.ends_with(&format!("refuses {refused}")), "{found:?}");
    assert!(found.why.contains("nothing is granted or renewed"), "{found:?}");
    assert!(found.remedy.contains(rule), "{found:?}");

    assert_confirms_without_excuses(report);
}

#[track_caller]
fn assert_confirms_without_excuses(report: &Diagnosis) {
    let deployment = report.guarantee.unwrap().deployment;
    assert!(deployment.contains("replicas confirm"), "{report:#?}");
    assert!(deployment.contains("cannot be excused"), "{report:#?}");

    for id in UNCONFIRMED {
        assert_eq!(severity(report, id), None, "{report:#?}");
    }
}

#[test(stores)]
async fn a_master_without_sentinels_confirms_but_may_keep_its_clients() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    set_user(master, "+@all -info").await;

    // Without `INFO`, the doctor learns of the replica from `ROLE`, as a keeper does.
    for url in [master.url(), as_user(&master.url())] {
        let report = diagnosis(&url).await;

        assert_confirms_by_default(&report, "P5");
        assert!(report.guarantee.unwrap().breaks.contains("keeps its clients"));
        assert_eq!(severity(&report, "no-voters"), Some(Severity::Note), "{report:#?}");
    }

    let report = diagnosis(&as_user(&master.url())).await;
    assert!(finding(&report, "state-hidden").why.contains("each new keeper pauses"));

    let unsynced = finding(&diagnosis(&master.url()).await, "unsynced-nodes").clone();
    assert!(unsynced.found.contains(&group.nodes()[1].address().to_string()));
}

#[test(stores = ["ROLE", "WAIT"])]
async fn a_refused_command_prevents_the_confirmation(command: &'static str) {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    set_user(master, &format!("+@all -{command}")).await;
    let url = as_user(&master.url());

    let report = diagnosis(&url).await;
    assert_cannot_confirm(&report, command, "+info +role +wait");
    assert_eq!(report.guarantee.unwrap().id, "P3");
    assert_eq!(severity(&report, "old-master-goes-on"), Some(Severity::Warning));

    let report = diagnosis(&format!("{url}?replicas=0")).await;
    assert_eq!(severity(&report, "cannot-confirm"), None, "{report:#?}");
}

#[test(stores)]
async fn a_refusal_is_only_a_note_if_there_is_certainly_no_replica() {
    let server = RedisServer::start();

    for (rules, expected) in [
        ("+@all", None),
        ("+@all -role", Some(Severity::Note)),
        ("+@all -wait -info", Some(Severity::Note)),
        ("+@all -role -info", Some(Severity::Warning)),
    ] {
        set_user(&server, rules).await;

        let report = diagnosis(&as_user(&server.url())).await;

        assert_eq!(severity(&report, "cannot-confirm"), expected, "{rules}: {report:#?}");
    }
}

#[test(stores)]
async fn a_silent_replica_is_neither_an_obstacle_nor_slow() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).proxied_links();
    let group = group.start().await;
    let master = &group.nodes()[0];
    group.cut_link(1);

    let report = diagnosis(&master.url()).await;

    assert_eq!(master.info_field("clients", "blocked_clients").await, "0");
    assert_eq!(severity(&report, "cannot-confirm"), None, "{report:#?}");
    assert_eq!(severity(&report, "slow-confirmation"), None, "{report:#?}");
}

#[test(stores)]
async fn a_sharding_proxy_prevents_the_confirmation() {
    let redis = ManagedRedis::start(Restriction::RoutesByFirstKey).await;
    let mut replicas = Vec::new();
    for shard in redis.servers() {
        let master = format!("127.0.0.1 {}", shard.address().port());
        replicas.push(RedisServer::builder().config("replicaof", &master).start());
        wait_until("a replica", Duration::from_secs(20), async || {
            shard.info_field("replication", "connected_slaves").await == "1"
        })
        .await;
    }

    let report = diagnosis(redis.url()).await;

    let found = finding(&report, "cannot-confirm");
    assert_eq!(found.severity, Severity::Warning);
    assert!(found.found.contains("proxy"), "{found:?}");
    assert_eq!(report.guarantee.unwrap().id, "P3");
}

#[test(stores)]
async fn sentinels_must_answer_each_question() {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let report = diagnosis(&group.url()).await;
    assert_confirms_by_default(&report, "P5");
    assert_eq!(severity(&report, "no-voters"), None, "{report:#?}");

    if !RedisFeature::SentinelUsers.exists() {
        return;
    }

    let all = "+sentinel|master +sentinel|replicas +sentinel|sentinels";
    for question in ["master", "replicas", "sentinels"] {
        let others = all.replace(&format!("+sentinel|{question}"), "");
        for sentinel in group.sentinels() {
            set_user(sentinel, &format!("+sentinel|get-master-addr-by-name {others}")).await;
        }

        let report = diagnosis(&format!("{}?sentinel-login=app:hunter2", group.url())).await;

        assert_cannot_excuse(&report, &format!("SENTINEL {}", question.to_uppercase()), all);
    }
}

#[test(stores)]
async fn a_cluster_must_answer_each_question() {
    let cluster = RedisCluster::start(1, true).await;
    for report in diagnoses(&cluster.url()).await.unwrap() {
        assert_confirms_by_default(&report, "P6");
    }

    // Redis 6 cannot forbid a subcommand, but it can allow one.
    let all = "+cluster|myid +cluster|nodes +cluster|replicas";
    for question in ["myid", "nodes", "replicas"] {
        let others = all.replace(&format!("+cluster|{question}"), "");
        for node in cluster.nodes() {
            set_user(node, &format!("+@all -cluster +cluster|slots {others}")).await;
        }

        let reports = diagnoses(&as_user(&cluster.url())).await.unwrap();

        assert_confirms_without_excuses(&reports[0]);
        assert_cannot_excuse(&reports[1], &format!("CLUSTER {}", question.to_uppercase()), all);
    }
}

#[test(stores)]
async fn a_fixed_number_of_replicas_is_told_what_it_costs() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(1).start().await;

    // Only sentinels have a `failover-timeout`.
    for (url, has_sentinels) in [(group.url(), true), (group.nodes()[0].url(), false)] {
        let report = diagnosis(&format!("{url}?replicas=1")).await;

        let found = finding(&report, "strict-replicas");
        assert_eq!(found.severity, Severity::Note);
        assert!(found.why.contains("Nothing is granted or renewed while a node is down"));
        assert!(found.remedy.contains("twice the time"), "{found:?}");
        assert_eq!(found.remedy.contains("failover-timeout to 30000"), has_sentinels);
        assert_eq!(severity(&diagnosis(&url).await, "strict-replicas"), None);
    }
}
