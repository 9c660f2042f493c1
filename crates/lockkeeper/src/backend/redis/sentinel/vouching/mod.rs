//! Finds out whether the sentinels vouch for a master, so that a missing replica can be excused.
//!
//! A failover needs a majority of the sentinels. So half of them prevent it while they hear from the master. A forced
//! failover needs no majority, and only the sentinel that leads it shows it at first, so that one has a veto. If
//! it may be among those that were not asked or are silent, the others' knowledge counts as that much older.

#[cfg(test)]
mod tests;

use std::time::Duration;

use redis::Value;
use tokio::time::timeout;

use super::Sentinels;
use super::instance::{Instance, number_field};
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::confirmation::{
    IN_TOUCH_WITHIN, KnownReplica, Objection, POLL_INTERVAL, Question, Sighting, Verdict, heard_by, unless_refused_by,
};
use crate::backend::redis::reply::HostAndPort;
use crate::base::lock;
use crate::base::task::join_all;

/// The commands with which a keeper finds out whether it may excuse a replica.
pub(crate) const QUESTIONS: [Question; 3] = ["SENTINEL REPLICAS", "SENTINEL SENTINELS", "SENTINEL MASTER"];

/// How long the news of a forced failover may take to reach the other sentinels. It usually takes up to a second.
const NEWS_DELAY: Duration = Duration::from_secs(2);

impl Sentinels {
    /// Asks all sentinels about `master`.
    pub(in crate::backend::redis) async fn poll(&self, master: &RedisConfig) -> Verdict {
        let Some((host, port)) = master.host_and_port() else {
            return Verdict::Against(Objection::OutOfTouch);
        };
        let ask = |member| async move { timeout(POLL_INTERVAL, self.view_of(member)).await.ok()? };

        let replies = join_all((0..self.members.len()).map(ask)).await;
        match unless_refused_by(self.group.majority(), replies) {
            Ok(views) => verdict(&(host.to_owned(), port), &views, self.members.len()),
            Err(question) => Verdict::Against(Objection::Refused(question)),
        }
    }

    /// Asks one sentinel, on the connection of its watch. Returns `None` if it has no answer.
    async fn view_of(&self, member: usize) -> Option<Result<SentinelView, Question>> {
        let mut connection = lock(&self.connections[member]).clone()?;
        let mut commands = redis::pipe();
        for question in QUESTIONS {
            self.add_command(&mut commands, question.trim_start_matches("SENTINEL "));
        }

        let replies = connection
            .send_packed_commands(&commands, 0, commands.len())
            .await
            .ok()?;
        if let Some(refused) = replies.iter().position(|reply| self.refuses_command(reply)) {
            return Some(Err(QUESTIONS[refused]));
        }

        let [replicas, peers, master] = replies.first_chunk()?;
        let all = |list: &Value| Some(list.as_sequence()?.iter().filter_map(Instance::parse).collect());
        Some(Ok(SentinelView {
            master: Instance::parse(master)?,
            epoch: number_field(master, "config-epoch")?,
            replicas: all(replicas)?,
            replica_count: number_field(master, "num-slaves")?.try_into().ok()?,
            peers: all(peers)?,
        }))
    }
}

/// One sentinel's replies to a poll.
#[derive(Clone, Debug)]
struct SentinelView {
    master: Instance,
    epoch: u64,
    replicas: Vec<Instance>,
    /// It includes the replicas that the sentinel hides.
    replica_count: usize,
    peers: Vec<Instance>,
}

impl SentinelView {
    /// How long ago the sentinel has heard from `master`, if it shows that server as a healthy master.
    ///
    /// The leader of a failover shows the new master as a promoted replica until the other replicas have synchronized,
    /// which can take minutes.
    fn heard_from(&self, master: &HostAndPort) -> Option<Duration> {
        let shown = self.server_at(master)?;
        shown
            .heard
            .filter(|_| ["master", "slave,promoted"].contains(&&*shown.flags))
    }

    fn servers(&self) -> impl Iterator<Item = &Instance> {
        std::iter::once(&self.master).chain(&self.replicas)
    }

    fn server_at(&self, address: &HostAndPort) -> Option<&Instance> {
        self.servers().find(|server| server.address == *address)
    }

    /// `epoch` is the highest of the sentinels that vouch.
    fn has_veto(&self, master: &HostAndPort, epoch: u64) -> bool {
        let is_deposing = self.master.has_flag("o_down") || self.master.has_flag("failover_in_progress");
        if self.master.address == *master {
            is_deposing
        } else {
            self.epoch > epoch
        }
    }

    /// All servers but `master`. One of them may be the master in this sentinel's outdated view.
    fn replicas_of(&self, master: &HostAndPort) -> impl Iterator<Item = Sighting<'_>> {
        let id = self
            .server_at(master)
            .map(|shown| &*shown.run_id)
            .filter(|id| !id.is_empty());
        let others = (self.servers()).filter(move |server| server.address != *master && Some(&*server.run_id) != id);
        others.map(Instance::as_replica)
    }

    /// Whether the sentinel hears from the master, but from fewer than half of its group.
    fn has_dead_peers(&self, master: &HostAndPort) -> bool {
        let live = 1 + self.peers.iter().filter(|peer| peer.is_up()).count();
        self.heard_from(master).is_some_and(|age| age <= IN_TOUCH_WITHIN) && 2 * live < self.group_size()
    }

    /// How many sentinels this one knows, including itself.
    const fn group_size(&self) -> usize {
        self.peers.len() + 1
    }

    /// Like [`heard_from`](Self::heard_from), but the sentinel must have heard from half of its group too.
    ///
    /// Otherwise it may be cut off together with the master.
    fn heard_with_peers_from(&self, master: &HostAndPort) -> Option<Duration> {
        let peers = self.peers.iter().filter_map(|peer| peer.heard);
        let from_peers = heard_by(self.group_size().div_ceil(2), peers.chain([Duration::ZERO]))?;
        Some(self.heard_from(master)?.max(from_peers))
    }
}

/// Judges the `views` of those sentinels that have replied, out of the `listed` ones in the URL.
fn verdict(master: &HostAndPort, views: &[SentinelView], listed: usize) -> Verdict {
    let vouching = views.iter().filter(|view| view.heard_from(master).is_some());
    let epoch = vouching.map(|view| view.epoch).max().unwrap_or(0);
    if views.iter().any(|view| view.has_veto(master, epoch)) {
        return Verdict::Against(Objection::OutOfTouch);
    }

    // If the URL lists only some sentinels, half of those may be too few to prevent a failover.
    let all = views.iter().map(SentinelView::group_size).fold(listed, usize::max);
    let by_all = views.iter().filter_map(|view| view.heard_from(master));
    let by_listed = views.iter().filter_map(|view| view.heard_with_peers_from(master));
    let heard = [
        heard_by(all.div_ceil(2), by_all),
        heard_by(listed.div_ceil(2), by_listed),
    ];
    let Some(heard) = heard.into_iter().flatten().min().filter(|age| *age <= IN_TOUCH_WITHIN) else {
        // If only a minority of the listed ones says so, it is more likely to be cut off.
        let with_dead_peers = views.iter().filter(|view| view.has_dead_peers(master)).count();
        return Verdict::Against(if 2 * with_dead_peers > listed {
            Objection::DeadPeers
        } else {
            Objection::OutOfTouch
        });
    };

    let mut replicas = KnownReplica::all_of(views.iter().flat_map(|view| view.replicas_of(master)));
    let hidden = (views.iter()).map(|view| view.replica_count.saturating_sub(view.replicas.len()));
    replicas.resize(replicas.len() + hidden.max().unwrap_or(0), KnownReplica::default());

    let news_delay = if views.len() < all { NEWS_DELAY } else { Duration::ZERO };
    Verdict::Vouched {
        heard: heard.max(news_delay),
        replicas,
    }
}
