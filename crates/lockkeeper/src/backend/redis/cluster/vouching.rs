//! Finds out whether the masters of a cluster vouch for one of them, so that its missing replica can be excused.
//!
//! A failover needs a majority of the masters. Each is asked itself, because a node also learns by gossip when others
//! have replied, and so believes to be in touch with nodes that it cannot reach. The master must have heard from it
//! too, because a node that restarts tells the others that it has just heard from everybody.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use tokio::time::Instant;

use crate::backend::redis::RedisEngine;
use crate::backend::redis::confirmation::{
    IN_TOUCH_WITHIN, KnownReplica, Objection, POLL_INTERVAL, Question, Sighting, Verdict, heard_by, unless_refused_by,
};
use crate::backend::redis::refusal::unless_refused;
use crate::backend::redis::reply::{HostAndPort, text, time_reply};
use crate::base::task::join_all;

const OUT_OF_TOUCH: Verdict = Verdict::Against(Objection::OutOfTouch);

/// Asks all masters how they see each other. Fails if half of them refuse.
pub(super) async fn views_of(masters: Vec<Arc<RedisEngine>>) -> Result<Vec<NodeView>, Question> {
    let replies = join_all(masters.iter().map(|master| view_of(master))).await;
    unless_refused_by(masters.len().div_ceil(2), replies)
}

/// Returns `None` if the master has no answer, and an error if it refuses.
async fn view_of(master: &RedisEngine) -> Option<Result<NodeView, Question>> {
    let until = Instant::now() + POLL_INTERVAL;
    let mut commands = redis::pipe();
    commands.cmd("CLUSTER").arg("NODES").cmd("TIME");

    let connection = master.connection_for_poll(until).await?;
    let replies = connection.request_all(&commands, until).await.ok()?;
    let [nodes, time] = replies.first_chunk()?;
    match unless_refused(&master.server.config, nodes) {
        Ok(nodes) => NodeView::parse(nodes, time).map(Ok),
        Err(error) => (!error.is_transient()).then_some(Err("CLUSTER NODES")),
    }
}

/// One line of `CLUSTER NODES`. Its times are on the clock of the node that has replied, and zero stands for none.
#[derive(Debug)]
struct NodeLine {
    id: String,
    address: HostAndPort,
    flags: String,
    /// The id of a replica's master.
    master: String,
    /// When the oldest unanswered ping was sent.
    ping_sent: Duration,
    pong_received: Duration,
    epoch: u64,
    is_connected: bool,
    /// The first and the last slot of each range.
    slots: Vec<(u16, u16)>,
}

impl NodeLine {
    fn parse(line: &str) -> Option<Self> {
        let words: Vec<_> = line.split(' ').collect();
        let ([id, address, flags, master, ping_sent, pong_received, epoch, link], slots) = words.split_first_chunk()?;
        let (host, port) = address.split(['@', ',']).next()?.rsplit_once(':')?;

        // A slot that is being moved is also listed in brackets, which this leaves out.
        let range = |word: &&str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            first.parse().ok().zip(last.parse().ok())
        };
        Some(Self {
            id: (*id).to_owned(),
            address: (host.to_owned(), port.parse().ok()?),
            flags: (*flags).to_owned(),
            master: (*master).to_owned(),
            ping_sent: Duration::from_millis(ping_sent.parse().ok()?),
            pong_received: Duration::from_millis(pong_received.parse().ok()?),
            epoch: epoch.parse().ok()?,
            is_connected: *link == "connected",
            slots: slots.iter().filter_map(range).collect(),
        })
    }

    fn has_flag(&self, wanted: &str) -> bool {
        self.flags.split(',').any(|flag| flag == wanted)
    }

    /// Only a master with slots votes in a failover.
    fn is_voter(&self) -> bool {
        self.has_flag("master") && !self.slots.is_empty()
    }

    fn has_slot(&self, slot: u16) -> bool {
        self.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
    }
}

/// One node's replies to a poll.
#[derive(Debug)]
pub(super) struct NodeView {
    lines: Vec<NodeLine>,
    now: Duration,
}

impl NodeView {
    /// Parses the replies to `CLUSTER NODES` and to a `TIME` that has followed it.
    fn parse(nodes: &Value, time: &Value) -> Option<Self> {
        Some(Self {
            lines: text(nodes)?.lines().filter_map(NodeLine::parse).collect(),
            now: Duration::from_micros(time_reply(time)?),
        })
    }

    fn own_line(&self) -> Option<&NodeLine> {
        self.lines.iter().find(|line| line.has_flag("myself"))
    }

    fn line_of(&self, id: &str) -> Option<&NodeLine> {
        self.lines.iter().find(|line| line.id == id)
    }

    /// Whether this node knows of a failover of `master`, which is that node's own line, or would vote for one.
    ///
    /// A failover moves all slots, so the first one shows it. An owner with a lower epoch is only outdated news.
    fn has_veto(&self, master: &NodeLine) -> bool {
        let is_successor = |line: &NodeLine| {
            let has_its_slot = master.slots.first().is_some_and(|(slot, _)| line.has_slot(*slot));
            has_its_slot && line.id != master.id && line.epoch > master.epoch
        };
        self.line_of(&master.id).is_some_and(|line| line.has_flag("fail")) || self.lines.iter().any(is_successor)
    }

    /// How long ago this node has heard from the node `id`, if it is a voter and in touch with it.
    fn heard_from(&self, id: &str) -> Option<Duration> {
        if !self.own_line()?.is_voter() {
            return None;
        }

        let line = self.line_of(id)?;
        if line.has_flag("myself") {
            return Some(Duration::ZERO);
        }
        let is_overdue = self.unanswered_for(line) > Some(IN_TOUCH_WITHIN);
        (line.is_connected && !is_overdue).then(|| self.now.saturating_sub(line.pong_received))
    }

    fn replicas_of(&self, id: &str) -> impl Iterator<Item = Sighting<'_>> {
        self.lines
            .iter()
            .filter(move |line| line.master == id)
            .map(|line| Sighting {
                id: &line.id,
                address: &line.address,
                missing_for: self.unanswered_for(line),
            })
    }

    /// For how long a node has left a ping of this one unanswered.
    fn unanswered_for(&self, line: &NodeLine) -> Option<Duration> {
        (!line.ping_sent.is_zero()).then(|| self.now.saturating_sub(line.ping_sent))
    }
}

/// Judges the master `id` by the `views` of those masters that have replied, which must include its own.
///
/// The views may have been shared, and are `age` old.
pub(super) fn verdict(id: &str, views: &[NodeView], age: Duration) -> Verdict {
    let mut own_lines = views.iter().filter_map(|view| Some((view, view.own_line()?)));
    let Some((own_view, master)) = own_lines.find(|(_, line)| line.id == id && line.has_flag("master")) else {
        return OUT_OF_TOUCH;
    };
    if views.iter().any(|view| view.has_veto(master)) {
        return OUT_OF_TOUCH;
    }

    let voters = |view: &NodeView| view.lines.iter().filter(|line| line.is_voter()).count();
    let majority = views.iter().map(voters).max().unwrap_or(0) / 2 + 1;
    let in_both_directions = |view: &NodeView| {
        let by_master = own_view.heard_from(&view.own_line()?.id)?;
        Some(view.heard_from(id)?.max(by_master))
    };
    let Some(heard) = heard_by(majority, views.iter().filter_map(in_both_directions)) else {
        return OUT_OF_TOUCH;
    };
    Verdict::Vouched {
        heard: heard + age,
        replicas: KnownReplica::all_of(views.iter().flat_map(|view| view.replicas_of(id))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 100_000;
    const B_AND_C: &str = "b h:2 master - 0 99000 2 connected 100-199\nc h:3 master - 0 99000 3 connected 200 300-399";

    /// The view of the node `own`, which shows the master `a` with this line, and then the `others`.
    fn view(own: &str, a: &str, others: &str) -> NodeView {
        let lines = format!("a h:1 {a}\n{others}");
        let mark = |line: &str| match line.split_once(" master") {
            Some((start, rest)) if start.starts_with(own) => format!("{start} myself,master{rest}"),
            _ => line.to_owned(),
        };
        let nodes = Value::BulkString(lines.lines().map(mark).collect::<Vec<_>>().join("\n").into());
        let time = Value::Array(vec![Value::Int((NOW_MS / 1000).cast_signed()), Value::Int(0)]);
        NodeView::parse(&nodes, &time).unwrap()
    }

    /// How long ago the voters have heard from `a`, if they vouch for it.
    fn heard(views: &[NodeView]) -> Option<Duration> {
        match verdict("a", views, Duration::ZERO) {
            Verdict::Vouched { heard, .. } => Some(heard),
            _ => None,
        }
    }

    fn own_view() -> NodeView {
        view("a", "master - 0 0 1 connected 0-99 [5->-b]", B_AND_C)
    }

    #[test]
    fn one_other_master_of_three_vouches_by_its_own_clock() {
        for (shown, heard_ms) in [
            ("master - 0 93000 1 connected 0-99", Some(7_000)),
            ("master - 98500 93000 1 connected 0-99", Some(7_000)),
            ("master - 97500 93000 1 connected 0-99", None),
            ("master - 0 99900 1 disconnected 0-99", None),
        ] {
            let heard = heard(&[own_view(), view("b", shown, B_AND_C)]);
            assert_eq!(heard, heard_ms.map(Duration::from_millis), "{shown}");
        }
    }

    /// The voter may have its fresh time from a node that has just restarted.
    #[test]
    fn a_voter_counts_only_since_the_master_has_heard_from_it_too() {
        for (shown, heard_ms) in [
            ("0 90000 2 connected", Some(10_000)),
            ("97500 90000 2 connected", None),
            ("0 99000 2 disconnected", None),
        ] {
            let others = B_AND_C.replace("0 99000 2 connected", shown);
            let own = view("a", "master - 0 0 1 connected 0-99", &others);
            let voter = view("b", "master - 0 99900 1 connected 0-99", B_AND_C);
            assert_eq!(heard(&[own, voter]), heard_ms.map(Duration::from_millis), "{shown}");
        }
    }

    #[test]
    fn a_master_vouches_for_itself_only_if_it_is_the_only_one() {
        assert_eq!(heard(&[own_view()]), None);

        let alone = view(
            "a",
            "master - 0 0 1 connected 0-16383",
            "r h:2 slave,fail a 1 1 1 disconnected",
        );
        assert_eq!(heard(&[alone]), Some(Duration::ZERO));
    }

    #[test]
    fn a_master_without_slots_has_no_vote() {
        let others = format!("{B_AND_C}\nd h:4 master - 0 99000 0 connected");
        let empty = view("d", "master - 0 99900 1 connected 0-99", &others);
        assert_eq!(heard(&[own_view(), empty]), None);
    }

    #[test]
    fn one_veto_suffices_but_outdated_news_is_none() {
        for (shown, owner, is_veto) in [
            ("master,fail - 0 99900 1 connected 0-99", "", true),
            (
                "master - 0 99900 1 connected",
                "r h:4 master - 0 99900 4 connected 0-99",
                true,
            ),
            (
                "slave r 0 50000 0 disconnected",
                "r h:4 master - 0 50000 0 connected 0-99",
                false,
            ),
            ("master,fail? - 50000 50000 1 disconnected 0-99", "", false),
        ] {
            let vouching = view("b", "master - 0 99900 1 connected 0-99", B_AND_C);
            let doubting = view("c", shown, &format!("{B_AND_C}\n{owner}"));
            assert_eq!(heard(&[own_view(), vouching, doubting]).is_none(), is_veto, "{shown}");
        }
    }

    #[test]
    fn a_replica_is_missing_only_for_as_long_as_every_master_says() {
        let seeing = |own, ping_sent| {
            let others = format!("{B_AND_C}\nr ::1:4@14,name slave a {ping_sent} 80000 1 disconnected");
            view(own, "master - 0 99900 1 connected 0-99", &others)
        };
        for (ping_sent, missing_ms) in [(97_000, Some(3_000)), (0, None)] {
            let views = [seeing("a", 90_000), seeing("b", ping_sent)];
            let Verdict::Vouched { replicas, .. } = verdict("a", &views, Duration::ZERO) else {
                panic!("the masters vouch")
            };
            let [replica] = &replicas[..] else {
                panic!("{replicas:?}")
            };
            assert_eq!(replica.addresses[0], ("::1".to_owned(), 4));
            assert_eq!(replica.missing_for, missing_ms.map(Duration::from_millis));
        }
    }
}
