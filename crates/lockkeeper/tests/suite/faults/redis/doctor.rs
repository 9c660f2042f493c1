//! The doctor's trials and findings on Redis, and the ACL rules that the doctor and the guide recommend.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use lockkeeper::doctor::{Diagnosis, Severity, Verdict};
use lockkeeper::{Error, Keeper, Refusal};
use lockkeeper_testkit::managed::WITHHELD_COMMANDS;
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{
    ManagedRedis, RedisFeature, RedisServer, ReplicatedGroup, Restriction, independent_masters, with_parameters,
};

use super::cluster::tolerant_cluster;
use crate::fixture::proxied_redis::CLOCK_KEY;
use crate::fixture::{HOUR, runs};

/// The doctor takes its timeouts from this one, and no stall of the machine outlasts it.
pub(crate) const LONG_CONNECT: &str = "connect-timeout=20s";

async fn diagnose(url: &str) -> Diagnosis {
    Keeper::builder()
        .diagnose(&with_parameters(url, LONG_CONNECT), Some("shop:[order]"))
        .await
        .unwrap()
        .into_vec()
        .remove(0)
}

fn severity(report: &Diagnosis, id: &str) -> Option<Severity> {
    report
        .findings
        .iter()
        .find(|finding| finding.id == id)
        .map(|finding| finding.severity)
}

#[track_caller]
fn assert_trial(report: &Diagnosis, what: &str, verdict: Verdict, detail: &str) {
    let trial = report.trials.iter().find(|trial| trial.what == what);
    let is_expected = trial.is_some_and(|trial| trial.verdict == verdict && trial.detail.contains(detail));
    assert!(is_expected, "{what}: {report:#?}");
}

#[track_caller]
fn assert_healthy(report: &Diagnosis) {
    for id in ["cannot-lock", "permissions", "missing-commands"] {
        assert_eq!(severity(report, id), None, "{report:#?}");
    }
    for what in ["mutex", "signal"] {
        assert_trial(report, what, Verdict::Works, "");
    }
}

async fn lasting_keys(server: &RedisServer) -> Vec<String> {
    let mut lasting = Vec::new();
    for key in server.keys().await {
        if server.query::<i64>(redis::cmd("PTTL").arg(&key)).await == -1 {
            lasting.push(key);
        }
    }
    lasting
}

async fn assert_all_keys_expire(servers: impl IntoIterator<Item = &RedisServer>) {
    for server in servers {
        assert_eq!(lasting_keys(server).await, [""; 0]);
    }
}

/// A server with a user who has these ACL rules, and the URL of that user.
fn server_with_user(rules: &str) -> (RedisServer, String) {
    let server = RedisServer::builder()
        .user("app", &format!("on >hunter2 {rules}"))
        .start();
    let url = format!("redis://app:hunter2@{}", server.address());
    (server, url)
}

#[test(wire)]
async fn everything_works_on_one_server() {
    let server = RedisServer::start();
    let report = diagnose(&server.url()).await;
    assert_healthy(&report);
    assert!(server.calls("ping").await > 0);
    assert_all_keys_expire([&server]).await;
}

#[test(timed)]
async fn everything_works_on_a_cluster() {
    let cluster = tolerant_cluster(3).await;
    assert_healthy(&diagnose(&cluster.url()).await);
    assert_all_keys_expire(cluster.nodes()).await;

    // One node alone refuses most names.
    let report = diagnose(&cluster.master(0).url()).await;
    assert_trial(&report, "mutex", Verdict::Fails, "redis+cluster://");
    assert_all_keys_expire(cluster.nodes()).await;
}

#[test(stores)]
async fn everything_works_on_a_quorum() {
    let (servers, url) = independent_masters(3);
    let report = diagnose(&url).await;
    assert_healthy(&report);
    assert_all_keys_expire(&servers).await;
}

#[test(stores)]
async fn the_advice_for_a_user_without_the_helper_keys_works() {
    let (_server, url) = server_with_user("resetkeys ~app:* +@all");
    let prefixed = with_parameters(&url, "prefix=app:");

    // The user may use the lock's name, but not its helper keys, whose names start differently.
    for url in [&url, &prefixed] {
        let keeper = Keeper::connect(url).await.unwrap();
        let error = keeper.mutex("app:order").try_lock().await.unwrap_err().to_string();
        assert!(
            error.contains("helper keys") && error.contains("lockkeeper doctor"),
            "{error}"
        );
    }

    // A user with the rule that the doctor advises can lock.
    let advised_rule = diagnose(&prefixed).await.acl_rule.unwrap();
    let (_server, url) = server_with_user(&advised_rule);
    let keeper = Keeper::connect(&with_parameters(&url, "prefix=app:")).await.unwrap();
    keeper.mutex("order").try_lock().await.unwrap().unlock().await.unwrap();
}

#[test(stores)]
async fn the_guides_user_is_not_warned_of_other_objects() {
    let guide = include_str!("../../../../src/guide/security.md");
    let (_, rules) = guide.split_once("ACL SETUSER shop on >PASSWORD ").unwrap();
    let rules: Vec<_> = rules.split_once("```").unwrap().0.split_whitespace().collect();
    let (server, url) = server_with_user(&rules.join(" "));

    // With its prefix, the user gets only a note on what other objects would need.
    let report = diagnose(&with_parameters(&url, "prefix=shop:")).await;
    assert_trial(&report, "signal", Verdict::Works, "");
    assert_eq!(
        severity(&report, "missing-commands"),
        Some(Severity::Note),
        "{report:#?}"
    );
    assert!(format!("{report:?}").contains("fair mutex"), "{report:#?}");
    assert!(!format!("{report:?}").contains("hunter2"));
    assert_all_keys_expire([&server]).await;

    // Without the prefix, locking fails, and the error suggests one.
    let without_prefix = Keeper::connect(&url).await.unwrap();
    let error = without_prefix.mutex("shop:order").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("?prefix="), "{error}");

    // A name of another application is a serious finding.
    let url = with_parameters(&url, LONG_CONNECT);
    let foreign = Keeper::builder().diagnose(&url, Some("store:order")).await.unwrap();
    assert_eq!(severity(&foreign[0], "permissions"), Some(Severity::Serious));
}

/// The permissions in the rows of the guide's tables whose labels start with one of `labels`.
fn rules_in_guide(labels: &[&str]) -> String {
    let guide = include_str!("../../../../src/guide/security.md");
    let rows = guide
        .lines()
        .filter(|row| labels.iter().any(|label| row.starts_with(&format!("| {label}"))));

    // Every second piece between backticks is a permission. Markdown escapes `|` in a table.
    let rules: Vec<_> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    rules.join(" ").replace("\\|", "|")
}

#[test(stores = [true, false])]
async fn observers_and_repeated_jobs_need_the_guides_row_for_inspecting(may_inspect: bool) {
    let mut labels = vec!["connecting", "loading", "being woken", "mutex", "election", "job"];
    if may_inspect {
        labels.push("inspecting a name");
    }
    let (_server, url) = server_with_user(&rules_in_guide(&labels));
    let keeper = Keeper::connect(&with_parameters(&url, "prefix=shop:")).await.unwrap();

    let election = keeper.election("leader");
    let _term = election.campaign().await.unwrap();
    assert_eq!(election.leader().await.is_ok(), may_inspect);
    assert_eq!(election.observe().changed().await.is_ok(), may_inspect);

    // The job last ran an hour ago, so its loop has a run to catch up on at once.
    let hour = Duration::from_hours(1);
    let job = keeper.job("job").once_per(hour);
    let an_hour_ago = SystemTime::now() - hour;
    runs(&job.clone().due(an_hour_ago)).await.unwrap();

    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let repeating = job.repeat(async move |_run| {
        let _ = started.send(());
        Ok::<_, Error>(())
    });

    // The loop runs the job if it may inspect, and otherwise ends with an error.
    tokio::select! {
        ended = repeating => {
            assert_matches!(ended, Err(Error::Refused { refusal: Refusal::Permission, .. }));
            assert!(!may_inspect, "{ended:?}");
        }
        Some(()) = starts.recv() => assert!(may_inspect),
    }
}

/// Each row is an ACL rule that takes commands away from a user who may do everything else.
#[test(
    wire = ["-pexpire"],
    stores = ["-subscribe", "-ping", "-publish", "-hdel -unlink", "-scan", "-wait", "-lpos"],
    long = ["-evalsha"]
)]
async fn a_missing_command_is_named(lacking: &'static str) {
    use Severity::{Note, Serious, Warning};

    // The trial that shows the lack, its verdict, and the least severity of the finding that names the command.
    let (trial, verdict, least_severity) = match lacking {
        "-subscribe" | "-publish" => ("signal", Verdict::Slow, Warning),
        "-ping" => ("mutex", Verdict::Works, Warning),
        "-scan" | "-lpos" => ("mutex", Verdict::Works, Note),
        _ => ("mutex", Verdict::Forbidden, Warning),
    };

    let (server, url) = server_with_user(&format!("~* &* +@all {lacking}"));
    // Only with `replicas=N` can a keeper not lock without `WAIT`.
    let parameters = if lacking == "-wait" { "?replicas=1" } else { "" };
    let report = diagnose(&(url + parameters)).await;

    // A finding names the rule to add, such as "+pexpire".
    let printed = format!("{report:#?}");
    assert!(
        severity(&report, "missing-commands") >= Some(least_severity),
        "{printed}"
    );
    assert!(
        printed.contains(&format!("\"this user lacks {}, for: ", lacking.replace('-', "+"))),
        "{printed}"
    );

    if lacking != "-hdel -unlink" {
        assert_trial(&report, trial, verdict, "");
    }

    // One of these two findings appears exactly if locking is impossible.
    let locking_finding = severity(&report, "cannot-lock").or(severity(&report, "permissions"));
    if verdict == Verdict::Forbidden {
        assert_eq!(locking_finding, Some(Serious), "{printed}");
    } else {
        assert_eq!(locking_finding, None, "{printed}");
    }

    if verdict == Verdict::Slow {
        assert_eq!(severity(&report, "no-signals"), Some(Warning), "{printed}");
    }

    assert_all_keys_expire([&server]).await;
}

/// Puts the high-water mark of a clock key 86,430 s ahead of the server's clock, which is a little over a day.
///
/// The mark is the latest time used for a token. It is the score of the empty member, in microseconds.
async fn advance_high_water_mark(server: &RedisServer, key: &str) {
    let (seconds, _): (u64, u64) = server.query(&redis::cmd("TIME")).await;
    let () = server
        .query(redis::cmd("ZADD").arg((key, (seconds + 86_430) * 1_000_000, "")))
        .await;
}

/// Whether each diagnosis reports a high-water mark that is a day ahead, and names its risks.
async fn reports_tokens_ahead(url: &str) -> Vec<bool> {
    let reports = Keeper::builder()
        .diagnose(&with_parameters(url, LONG_CONNECT), None)
        .await
        .unwrap();
    reports.iter().map(has_tokens_ahead_finding).collect()
}

fn has_tokens_ahead_finding(report: &Diagnosis) -> bool {
    let Some(finding) = report.findings.iter().find(|finding| finding.id == "tokens-ahead") else {
        return false;
    };

    // The lead shrinks from 86,430 s while the test runs, so only its first two digits are compared.
    let states_the_lead = finding.found.contains(" 86");
    states_the_lead && finding.why.contains("failover")
}

#[test(wire)]
async fn a_high_water_mark_that_leads_the_clock_is_found_under_the_prefix() {
    let server = RedisServer::start();
    advance_high_water_mark(&server, &format!("{CLOCK_KEY}shop:")).await;
    let bare = server.url();
    let shop = server.url() + "?prefix=shop:";

    let keeper = Keeper::connect(&with_parameters(&bare, LONG_CONNECT)).await.unwrap();
    drop(keeper.mutex("a").try_lock().await.unwrap());

    let (without_prefix, with_prefix) = tokio::join!(reports_tokens_ahead(&bare), reports_tokens_ahead(&shop));
    assert_eq!(without_prefix, [false]);
    assert_eq!(with_prefix, [true]);
}

#[test(stores)]
async fn a_high_water_mark_that_leads_the_clock_is_found_on_its_node_of_a_quorum() {
    let (servers, url) = independent_masters(3);
    advance_high_water_mark(&servers[1], CLOCK_KEY).await;

    // The first diagnosis is of the whole quorum, and one for each node follows.
    assert_eq!(reports_tokens_ahead(&url).await, [false, false, true, false]);
}

#[test(stores)]
async fn a_high_water_mark_that_leads_the_clock_is_found_in_any_slot_of_a_cluster() {
    let cluster = tolerant_cluster(2).await;
    let keeper = Keeper::connect(&with_parameters(&cluster.url(), LONG_CONNECT))
        .await
        .unwrap();
    drop(keeper.mutex("a").try_lock().await.unwrap());

    // Only the slot of "a" has a clock key, so only one master gets a mark.
    for node in cluster.nodes() {
        let clock_keys: Vec<String> = node.query(redis::cmd("KEYS").arg("lockkeeper_clock:*")).await;
        for key in clock_keys {
            advance_high_water_mark(node, &key).await;
        }
    }

    let reported = reports_tokens_ahead(&cluster.url()).await;
    assert_eq!(reported.iter().filter(|is_ahead| **is_ahead).count(), 1);
}

#[test(stores)]
async fn a_forbidden_channel_is_not_taken_for_a_missing_command() {
    RedisFeature::ChannelRules.require();
    let (_server, url) = server_with_user("~* resetchannels +@all");
    let report = diagnose(&url).await;
    assert_trial(&report, "signal", Verdict::Slow, "no subscription");
    assert_eq!(severity(&report, "missing-commands"), None, "{report:#?}");
}

#[test(
    timed = [Restriction::ChecksSlots, Restriction::Dragonfly, Restriction::RoutesByFirstKey],
    long = [Restriction::Renamed(&WITHHELD_COMMANDS), Restriction::Forbidden(&WITHHELD_COMMANDS)]
)]
async fn stand_ins_for_rented_redis_work(restriction: Restriction) {
    let is_sharded = matches!(restriction, Restriction::ChecksSlots | Restriction::RoutesByFirstKey);
    let withholds_commands = matches!(restriction, Restriction::Renamed(_) | Restriction::Forbidden(_));
    let redis = ManagedRedis::start(restriction).await;
    let mut report = diagnose(redis.url()).await;

    if withholds_commands {
        // Of those commands, scripts use only two, for a job's mark and a remote hand-off. Their finding is taken out,
        // so that the rest of the report must be healthy.
        let place = report.findings.iter().position(|found| found.id == "missing-commands");
        let missing = report.findings.remove(place.unwrap());
        assert!(
            missing.found.starts_with("this user lacks +info +pubsub|numsub, for: "),
            "{missing:?}"
        );
        assert_eq!(missing.severity, Severity::Warning);
    }

    assert_healthy(&report);
    assert_eq!(severity(&report, "sharded").is_some(), is_sharded, "{report:#?}");
    assert!(report.worst() < Some(Severity::Serious), "{report:#?}");
    assert_all_keys_expire(redis.servers()).await;
}

#[test(stores, multi_thread)]
async fn sentinels_that_the_url_does_not_list_do_not_count_as_down() {
    let group = ReplicatedGroup::builder().replicas(0).down_after(HOUR).start().await;
    let url = format!("redis+sentinel://{}/{MASTER_NAME}", group.sentinels()[0].address());

    let report = diagnose(&url).await;

    assert_eq!(severity(&report, "sentinels-quorum"), None, "{report:#?}");
    assert_eq!(severity(&report, "sentinels-unnamed"), Some(Severity::Warning));
}
