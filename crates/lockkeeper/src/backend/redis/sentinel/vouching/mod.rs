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
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::confirmation::{IN_TOUCH_WITHIN, POLL_INTERVAL, Verdict, heard_by, unless_refused_by};
use crate::backend::redis::reply::{HostAndPort, field, not_understood};
use crate::base::lock;
use crate::base::task::join_all;
use crate::engine::StepError;

/// How long the news of a forced failover may take to reach the other sentinels. It usually takes up to a second.
const NEWS_DELAY: Duration = Duration::from_secs(2);

impl Sentinels {
    /// Asks all sentinels about `master`. Fails if so many refuse the questions that the others cannot vouch.
    pub(in crate::backend::redis) async fn poll(&self, master: &RedisConfig) -> Result<Verdict, StepError> {
        let (host, port) = master.host_and_port().ok_or_else(not_understood)?;
        let ask = |member| async move { timeout(POLL_INTERVAL, self.view_of(member)).await.ok()? };

        let replies = join_all((0..self.members.len()).map(ask)).await;
        let views = unless_refused_by(self.group.majority(), replies)?;
        Ok(verdict(&(host.to_owned(), port), &views, self.members.len()))
    }

    /// Asks one sentinel, on the connection of its watch. Returns `None` if it has no answer.
    async fn view_of(&self, member: usize) -> Option<Result<SentinelView, StepError>> {
        let mut connection = lock(&self.connections[member]).clone()?;
        let mut commands = redis::pipe();
        for subcommand in ["REPLICAS", "SENTINELS", "MASTER"] {
            self.add_command(&mut commands, subcommand);
        }

        let replies = connection
            .send_packed_commands(&commands, 0, commands.len())
            .await
            .ok()?;
        if let Some(refusal) = replies.iter().find_map(|reply| self.refusal_of_command(reply)) {
            return Some(Err(refusal));
        }

        let [replicas, peers, master] = replies.first_chunk()?;
        let all = |list: &Value| Some(list.as_sequence()?.iter().filter_map(Instance::parse).collect());
        Some(Ok(SentinelView {
            master: Instance::parse(master)?,
            epoch: number_field(master, "config-epoch")?,
            replicas: all(replicas)?,
            peers: all(peers)?,
        }))
    }
}

fn number_field(map: &Value, name: &str) -> Option<u64> {
    field(map, name)?.parse().ok()
}

/// A master, a replica or a peer, as one sentinel sees it.
#[derive(Clone, Debug)]
struct Instance {
    address: HostAndPort,
    flags: String,
    /// How long ago it has last replied to a ping. `None` if it has not replied since the sentinel has learnt of it.
    heard: Option<Duration>,
    /// Whether it has reported a working link to its master.
    is_linked: bool,
    calls_itself_master: bool,
}

impl Instance {
    fn parse(entry: &Value) -> Option<Self> {
        let age = |name| number_field(entry, name).map(Duration::from_millis);

        // A sentinel that restarts or is reset counts as a reply. The instance then has no id, or else a ping that has
        // been unanswered for just as long.
        let heard = age("last-ok-ping-reply")?;
        let unanswered = age("last-ping-sent")?;
        let has_replied = !field(entry, "runid")?.is_empty()
            && (unanswered.is_zero() || unanswered + Duration::from_millis(1) < heard);

        Some(Self {
            address: (field(entry, "ip")?.to_owned(), field(entry, "port")?.parse().ok()?),
            flags: field(entry, "flags")?.to_owned(),
            heard: has_replied.then_some(heard),
            is_linked: field(entry, "master-link-status") == Some("ok"),
            calls_itself_master: field(entry, "role-reported") == Some("master"),
        })
    }

    fn has_flag(&self, wanted: &str) -> bool {
        self.flags.split(',').any(|flag| flag == wanted)
    }

    /// The flag `disconnected` would not do, because a promotion closes the sentinels' connections for a moment.
    fn is_up(&self) -> bool {
        self.heard.is_some_and(|age| age <= IN_TOUCH_WITHIN)
    }
}

/// One sentinel's replies to a poll.
#[derive(Clone, Debug)]
struct SentinelView {
    master: Instance,
    epoch: u64,
    replicas: Vec<Instance>,
    peers: Vec<Instance>,
}

impl SentinelView {
    /// How long ago the sentinel has heard from `master`, if it shows that server as a healthy master.
    ///
    /// The leader of a failover shows the new master as a promoted replica until the other replicas have synchronized,
    /// which can take minutes.
    fn heard_from(&self, master: &HostAndPort) -> Option<Duration> {
        let is_master =
            |shown: &&Instance| shown.address == *master && ["master", "slave,promoted"].contains(&&*shown.flags);
        std::iter::once(&self.master)
            .chain(&self.replicas)
            .find(is_master)?
            .heard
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

    /// A replica that calls itself a master counts too, because it may just have been promoted.
    fn linked(&self, master: &HostAndPort) -> usize {
        let replicas = self.replicas.iter();
        replicas
            .filter(|replica| replica.address != *master && replica.is_up())
            .filter(|replica| replica.is_linked || replica.calls_itself_master)
            .count()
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
        return Verdict::AGAINST;
    }

    // If the URL lists only some sentinels, half of those may be too few to prevent a failover.
    let all = views.iter().map(SentinelView::group_size).fold(listed, usize::max);
    let by_all = views.iter().filter_map(|view| view.heard_from(master));
    let by_listed = views.iter().filter_map(|view| view.heard_with_peers_from(master));
    let heard = [
        heard_by(all.div_ceil(2), by_all),
        heard_by(listed.div_ceil(2), by_listed),
    ];
    let heard = heard.into_iter().flatten().min();

    let news_delay = if views.len() < all { NEWS_DELAY } else { Duration::ZERO };
    let linked = views.iter().map(|view| view.linked(master)).max().unwrap_or(0);
    Verdict {
        is_in_touch: heard.is_some_and(|age| age <= IN_TOUCH_WITHIN),
        heard: heard.map(|age| age.max(news_delay)),
        linked: linked.try_into().unwrap_or(u32::MAX),
    }
}
