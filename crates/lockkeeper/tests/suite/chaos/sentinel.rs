//! Several keepers under every kind of failover, verified by the history checker.

use std::time::Duration;

use lockkeeper_testkit::history::History;
use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::{ReplicatedGroup, boot_time_ns, wait_until};

use super::callers::{Callers, LEASE};
use crate::fixture::ms;
use crate::fixture::sentinel::{SOON, keeper_with};

const KEEPERS: usize = 3;

/// The pause between two failovers.
const HEALTHY: Duration = Duration::from_millis(1200);

/// The environment variable that sets the number of failover rounds.
const ROUNDS: &str = "LOCKKEEPER_SOAK_FAILOVERS";

/// Without confirmation there may be two holders at once, but only around a failover, and never with one token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_overlap_is_explained_by_a_failover() {
    let (run, history) = Run::disturbed(None).await;
    let faults = history.faults();
    let unexplained: Vec<_> = faults.iter().filter(|fault| !run.explains(fault)).collect();
    println!("{} faults", faults.len());
    assert!(
        unexplained.is_empty(),
        "{unexplained:?}\nfailovers: {:?}",
        run.failovers
    );
    run.came_back_to_work(&history);
}

/// If all replicas must confirm, no failover causes two holders.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_all_replicas_confirming_nothing_overlaps() {
    let (run, history) = Run::disturbed(Some(2)).await;
    history.assert_sound();
    run.came_back_to_work(&history);
}

struct Run {
    group: ReplicatedGroup,
    /// The times of each failover: its start, the sentinels' agreement, and the group's full recovery.
    failovers: Vec<(u64, u64, u64)>,
}

impl Run {
    async fn disturbed(replicas: Option<u32>) -> (Self, History) {
        let rounds: usize = std::env::var(ROUNDS).map_or(1, |text| text.parse().expect("a number"));
        let group = ReplicatedGroup::builder().failover_timeout(ms(3000)).start().await;
        let mut keepers = Vec::new();
        for _ in 0..KEEPERS {
            keepers.push(keeper_with(&group, &format!("replicas={}", replicas.unwrap_or(0))).await);
        }
        let names = ["hot", "warm"].map(str::to_owned);
        let callers = Callers::start(keepers, &names, group.sentinels()[0].folder());
        let mut run = Self {
            group,
            failovers: Vec::new(),
        };
        for _ in 0..rounds {
            tokio::time::sleep(HEALTHY).await;
            run.force().await;
            callers.all_names_served().await;
            tokio::time::sleep(HEALTHY).await;
            run.kill().await;
            callers.all_names_served().await;
            tokio::time::sleep(HEALTHY).await;
            run.freeze().await;
            callers.all_names_served().await;
        }
        tokio::time::sleep(LEASE).await;
        (run, callers.end().await)
    }

    async fn master(&self) -> usize {
        wait_until("a master", SOON, async || self.group.named_master().await.ok_or("none")).await
    }

    async fn force(&mut self) {
        let began = boot_time_ns();
        self.group.fail_over().await;
        self.whole(began).await;
    }

    async fn kill(&mut self) {
        let master = self.master().await;
        let began = boot_time_ns();
        self.group.nodes()[master].kill();
        self.group.master_other_than(master).await;
        self.group.nodes()[master].restart_empty();
        self.whole(began).await;
    }

    async fn freeze(&mut self) {
        let master = self.master().await;
        let began = boot_time_ns();
        self.group.nodes()[master].freeze();
        self.group.master_other_than(master).await;
        self.group.nodes()[master].thaw();
        self.whole(began).await;
    }

    async fn whole(&mut self, began: u64) {
        let switched = boot_time_ns();
        self.group.settled().await;
        self.failovers.push((began, switched, boot_time_ns()));
    }

    /// Whether a failover explains an overlap.
    ///
    /// The first hold must be granted before the failover ended. The second must be granted after it began, and within
    /// a lease of its end.
    fn explains(&self, fault: &Fault) -> bool {
        // Tokens rise over a failover too, as long as the clocks agree.
        let Fault::Overlap(pair) = fault else { return false };
        let lease = u64::try_from(LEASE.as_nanos()).unwrap();
        let granted = |entry: &lockkeeper_testkit::history::Entry| entry.grant().map(|grant| grant.returned);
        let (Some(first), Some(second)) = (granted(&pair.0), granted(&pair.1)) else {
            return false;
        };
        self.failovers
            .iter()
            .any(|(began, switched, _)| first <= *switched && second >= *began && second <= switched + lease)
    }

    /// Asserts that locks were granted again after each failover.
    fn came_back_to_work(&self, history: &History) {
        assert!(self.failovers.len() >= 3, "{:?}", self.failovers);
        assert!(history.grants() > 50, "{} grants prove little", history.grants());
        for (position, (.., whole)) in self.failovers.iter().enumerate() {
            let until = self.failovers.get(position + 1).map_or(u64::MAX, |next| next.0);
            let granted = history.entries().iter().filter_map(|entry| entry.grant());
            let again = granted
                .filter(|grant| grant.returned > *whole && grant.returned <= until)
                .count();
            assert!(again > 0, "nothing was granted after failover {position}");
        }
    }
}
