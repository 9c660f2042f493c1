//! Diagnoses of a master whose replicas confirm late.

use lockkeeper_testkit::{RedisCluster, ReplicatedGroup, with_parameters};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::*;

const PROMPT: Duration = Duration::ZERO;
const LATE: Duration = Duration::from_millis(400);

/// A tool that follows a master as a replica does, but acknowledges only when the test says so.
struct MigrationTool<'a> {
    master: &'a RedisServer,
    link: TcpStream,
    /// The server at the address that the tool announces.
    target: RedisServer,
}

impl<'a> MigrationTool<'a> {
    async fn follow(master: &'a RedisServer) -> Self {
        let mut tool = Self {
            master,
            link: TcpStream::connect(master.address()).await.unwrap(),
            target: RedisServer::start(),
        };

        let port = tool.target.address().port();
        tool.send(&format!("REPLCONF listening-port {port}")).await;
        // The master refuses `PSYNC` while it has a reply to send.
        tool.link.readable().await.unwrap();
        tool.send("PSYNC ? -1").await;

        wait_until("the end of the copy", Duration::from_secs(30), async || {
            let info: String = master.query(redis::cmd("INFO").arg("replication")).await;
            info.contains(&format!("port={port},state=online"))
        })
        .await;
        tool
    }

    async fn send(&mut self, command: &str) {
        self.link.write_all(format!("{command}\r\n").as_bytes()).await.unwrap();
    }

    /// Acknowledges each `WAIT` after the next of these delays. The last delay repeats.
    async fn acknowledge_after(&mut self, delays: &[Duration]) -> ! {
        let repeated = std::iter::repeat_n(delays.last().unwrap(), 20);
        for delay in delays.iter().chain(repeated) {
            wait_until("a WAIT", Duration::from_mins(1), async || {
                self.master.info_field("clients", "blocked_clients").await != "0"
            })
            .await;

            sleep(*delay).await;
            let offset = self.master.info_field("replication", "master_repl_offset").await;
            self.send(&format!("REPLCONF ACK {offset}")).await;
        }
        panic!("the doctor keeps sending WAIT");
    }

    /// Diagnoses `url`, and returns the diagnosis of the tool's master.
    async fn diagnose_master(&mut self, url: &str, delays: &[Duration]) -> Diagnosis {
        let reports = tokio::select! {
            reports = diagnoses(url) => reports.unwrap(),
            never = self.acknowledge_after(delays) => match never {},
        };

        let address = self.master.address().to_string();
        reports.into_iter().find(|report| report.server == address).unwrap()
    }

    #[track_caller]
    fn assert_alone_is_named(&self, report: &Diagnosis) {
        let slow = finding(report, "slow-confirmation");
        assert_eq!(slow.severity, Severity::Warning);
        assert!(
            slow.found.ends_with(&format!(" is {}", self.target.address())),
            "{slow:?}"
        );
    }
}

/// A tool that acknowledges periodically may do so just after the first write.
#[test(timed)]
async fn a_slow_replica_is_named_even_if_it_first_confirms_at_once() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    let mut tool = MigrationTool::follow(master).await;

    let report = tool.diagnose_master(&master.url(), &[PROMPT, LATE]).await;

    tool.assert_alone_is_named(&report);
    assert_eq!(master.keys().await, [""; 0]);
}

#[test(timed)]
async fn a_late_confirmation_among_prompt_ones_is_no_finding() {
    let master = RedisServer::builder().config("repl-diskless-sync-delay", "0").start();
    let mut tool = MigrationTool::follow(&master).await;

    let report = tool.diagnose_master(&master.url(), &[LATE, LATE, PROMPT]).await;

    assert_eq!(severity(&report, "slow-confirmation"), None, "{report:#?}");
}

#[test(long)]
async fn a_silent_replica_neither_hides_a_slow_one_nor_is_named() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).proxied_links();
    let group = group.start().await;
    let master = &group.nodes()[0];
    let mut tool = MigrationTool::follow(master).await;
    group.cut_link(1);

    let report = tool.diagnose_master(&master.url(), &[LATE]).await;

    tool.assert_alone_is_named(&report);
}

#[test(long)]
async fn a_slow_replica_is_found_on_each_shard_with_the_doctors_own_acl_rule() {
    let cluster = RedisCluster::start(2, false).await;
    let url = with_parameters(&cluster.url(), "prefix=shop:");
    let rule = diagnosis(&url).await.acl_rule.unwrap();
    for node in cluster.nodes() {
        set_user(node, &rule).await;
    }

    for master in cluster.nodes() {
        let mut tool = MigrationTool::follow(master).await;

        let report = tool.diagnose_master(&as_user(&url), &[LATE]).await;

        tool.assert_alone_is_named(&report);
    }
}

#[test(long)]
async fn a_slow_confirmation_is_reported_only_if_grants_wait_for_it() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    let mut tool = MigrationTool::follow(master).await;

    for (rules, parameters, expected) in [
        ("+@all -info", "", Some(Severity::Warning)),
        ("+@all", "?replicas=2", Some(Severity::Warning)),
        ("+@all", "?replicas=1", None),
        ("+@all", "?replicas=0", None),
        ("+@all -role", "", None),
    ] {
        set_user(master, rules).await;

        let report = tool
            .diagnose_master(&(as_user(&master.url()) + parameters), &[LATE])
            .await;

        assert_eq!(severity(&report, "slow-confirmation"), expected, "{rules} {parameters}");
    }
}

#[test(stores)]
async fn a_user_who_may_not_write_still_gets_a_diagnosis() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    set_user(master, "+@all -@write").await;

    let report = diagnosis(&as_user(&master.url())).await;

    assert_eq!(report.guarantee.unwrap().id, "P5", "{report:#?}");
    assert_eq!(severity(&report, "slow-confirmation"), None, "{report:#?}");
}
