//! The facts about one hold that the oracle's predicates ask for, all from the model's history.

use std::time::Duration;

use lockkeeper_redis_model::{
    Condition, DataKept, Fault, FaultRecord, History, NodeId, Promotion, Reply, Request, Run, SlotMove, Spell, Write,
    slot_of,
};

use crate::fixture::story::is_handshake;
use crate::search::calls::Hold;
use crate::search::scenario::Scenario;

pub(super) struct Case<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) history: &'a History,
    pub(super) hold: &'a Hold,
}

/// A hold whose lock a server did not have, and the rival to which that server has granted it.
pub(super) struct Overlap<'a> {
    pub(super) victim: &'a Case<'a>,
    pub(super) rival: &'a Case<'a>,
    pub(super) from: Duration,
    pub(super) until: Duration,
}

/// The two holders of an [`Overlap`] on different masters, of which one has become a master later than the other.
pub(super) struct Split<'a> {
    pub(super) on_old: &'a Case<'a>,
    pub(super) on_new: &'a Case<'a>,
    pub(super) old_master: NodeId,
    pub(super) new_master: NodeId,
    pub(super) promoted: Duration,
}

impl<'a> Case<'a> {
    pub(super) const fn new(scenario: &'a Scenario, history: &'a History, hold: &'a Hold) -> Self {
        Self {
            scenario,
            history,
            hold,
        }
    }

    /// The grant, which may be another process's hand-off, and the holder's later writes of the hold.
    pub(super) fn writes(&self) -> impl Iterator<Item = &'a Write> + use<'a> {
        let hold = self.hold;
        let writes = self.history.writes.iter().take_while(|write| write.time <= hold.until);
        let mut writes = writes.filter(|write| match &hold.id {
            Some(id) => write.stores(id),
            None => write.process == hold.process && write.time >= hold.called && write.changes(&hold.name),
        });
        let grant = writes.next();
        grant
            .into_iter()
            .chain(writes.filter(|write| write.process == hold.process))
    }

    /// The master that has last written the hold before this time.
    pub(super) fn master_at(&self, time: Duration) -> NodeId {
        let last = self.writes().take_while(|write| write.time <= time).last();
        last.expect("a server has granted the hold").node
    }

    /// When a server first had the hold.
    pub(super) fn stored(&self) -> Duration {
        self.writes().next().expect("a server has granted the hold").time
    }

    /// Whether a server has had the hold's name, or could have been promoted to have it.
    pub(super) fn concerns(&self, server: NodeId) -> bool {
        let deployment = &self.scenario.deployment;
        let is_in_shard = |node| deployment.shard_of(node) == deployment.shard_of(server);
        let mut scripts = (self.history.requests.iter()).filter(|request| self.is_served_for_name(request));
        let has_got_slot = || self.slot_moves().any(|moved| is_in_shard(moved.target));
        deployment.servers().contains(&server) && (scripts.any(|request| is_in_shard(request.node)) || has_got_slot())
    }

    fn is_served_for_name(&self, request: &Request) -> bool {
        request.script_key() == Some(self.hold.name.as_bytes()) && !matches!(request.reply, Reply::Error(_))
    }

    /// The restarts that have lost data of the hold's name, from its grant until `end`.
    pub(super) fn lossy_restarts(&self, end: Duration) -> impl Iterator<Item = &'a Run> {
        let during = self.stored()..=end;
        let lossy = self.history.runs.iter().filter(|run| run.data != DataKept::All);
        lossy.filter(move |run| during.contains(&run.started) && self.concerns(run.node))
    }

    /// The promotions in the shard of the hold's name, until `end`.
    pub(super) fn promotions(&self, end: Duration) -> impl Iterator<Item = &'a Promotion> {
        let promotions = self.history.promotions.iter();
        promotions.filter(move |promotion| promotion.time <= end && self.concerns(promotion.node))
    }

    /// When a replica has last restarted as a master, until `end`.
    pub(super) fn forgot_master(&self, server: NodeId, end: Duration) -> Option<Duration> {
        let mut runs = self.history.runs.iter();
        let run = runs.rfind(|run| run.node == server && run.has_forgotten_master && run.started <= end)?;
        Some(run.started)
    }

    /// Whether another server of the hold's shard has become a master until `end`.
    pub(super) fn has_had_two_masters(&self, end: Duration) -> bool {
        let mut servers = self.scenario.deployment.servers();
        self.promotions(end).next().is_some() || servers.any(|server| self.forgot_master(server, end).is_some())
    }

    /// The time around `time` in which one run of a server has been a master.
    pub(super) fn reign(&self, server: NodeId, time: Duration) -> Option<&'a Spell> {
        let mut reigns = self.history.spells_of(server, Condition::Master);
        reigns.find(|reign| (reign.began..reign.ended).contains(&time))
    }

    /// When the run that a server has at `time` has started, unless that is its first.
    pub(super) fn restart_before(&self, server: NodeId, time: Duration) -> Option<Duration> {
        let mut runs = self.history.runs.iter();
        Some(runs.rfind(|run| run.node == server && run.started <= time)?.started)
    }

    /// The moves of the slot of the hold's name.
    pub(super) fn slot_moves(&self) -> impl Iterator<Item = &'a SlotMove> {
        let slot = slot_of(self.hold.name.as_bytes());
        (self.history.slot_moves.iter()).filter(move |moved| moved.slot == slot)
    }

    /// The requests of the holder's process.
    pub(super) fn requests(&self) -> impl Iterator<Item = &'a Request> + use<'a> {
        let process = self.hold.process;
        (self.history.requests.iter()).filter(move |request| request.process == process)
    }

    /// The requests of the holder's process that a node has answered.
    pub(super) fn requests_to(&self, node: NodeId) -> impl Iterator<Item = &'a Request> + use<'a> {
        self.requests().filter(move |request| request.node == node)
    }

    /// When the holder's process has connected to a server.
    pub(super) fn handshakes(&self, server: NodeId) -> impl Iterator<Item = Duration> + use<'a> {
        let handshakes = self.requests_to(server).filter(|request| is_handshake(request));
        handshakes.map(|request| request.time)
    }

    /// When the holder's process has first asked a server who it is, since `start`.
    pub(super) fn first_question_to(&self, server: NodeId, start: Duration) -> Duration {
        let first = self.handshakes(server).find(|time| *time >= start);
        first.unwrap_or(Duration::MAX / 2)
    }

    /// When the holder's process first reached any node.
    pub(super) fn first_contact(&self) -> Duration {
        self.requests().next().expect("it has a lock").time
    }

    /// The faults that have stood between the holder's process and a node, at some moment from `start` to `end`.
    pub(super) fn faults_between(
        &self,
        node: NodeId,
        start: Duration,
        end: Duration,
    ) -> impl Iterator<Item = &'a FaultRecord> {
        let process = self.hold.process;
        let faults = self.history.faults.iter();
        faults.filter(move |record| record.overlaps(start, end) && record.fault.stands_between(process, node))
    }

    /// Those of them that keep the holder from checking its holds.
    pub(super) fn obstacles(
        &self,
        node: NodeId,
        start: Duration,
        end: Duration,
    ) -> impl Iterator<Item = &'a FaultRecord> {
        let allows_checks = |fault: &Fault| match fault {
            Fault::Refuses(_, command) => *command != "EVALSHA",
            fault => matches!(fault, Fault::OutOfMemory(_)),
        };
        self.faults_between(node, start, end)
            .filter(move |record| !allows_checks(&record.fault))
    }

    /// Whether a server has refused this command to the holder's process, from `start` to `end`.
    pub(super) fn was_refused(&self, command: &str, start: Duration, end: Duration) -> bool {
        let is_denial = |reply: &Reply| matches!(reply, Reply::Error(error) if error.starts_with("NOPERM"));
        let mut requests = self.requests().filter(|request| (start..=end).contains(&request.time));
        requests.any(|request| request.is(command) && is_denial(&request.reply))
    }

    /// Whether the crash before this run has left the old connections open.
    pub(super) fn was_silent(&self, run: &Run) -> bool {
        self.history.faults.iter().any(|record| match record.fault {
            Fault::Down(node, restart) => {
                let is_near = record.overlaps(self.stored(), run.started);
                node == run.node && restart.is_silent && is_near
            }
            _ => false,
        })
    }

    /// Each change of what the holder's resolver lists, from `start` to `end`, beginning with its answer at `start`.
    pub(super) fn answers(&self, start: Duration, end: Duration) -> Vec<(Duration, &'a [NodeId])> {
        let history = self.history;
        let of_name = history.name_records.iter().map(|(since, _)| *since);
        let of_faults = (history.faults.iter())
            .flat_map(|record| [Some(record.began), record.ended])
            .flatten();

        let mut times: Vec<_> = of_name
            .chain(of_faults)
            .filter(|time| (start..=end).contains(time))
            .collect();
        times.push(start);
        times.sort_unstable();
        let answer = |time| (time, history.answer_of_resolver(self.hold.process, time));
        let mut answers: Vec<_> = times.into_iter().map(answer).collect();
        answers.dedup_by_key(|(_, answer)| *answer);
        answers
    }
}

impl<'a> Overlap<'a> {
    pub(super) fn of(victim: &'a Case<'a>, rival: &'a Case<'a>) -> Self {
        Self {
            victim,
            rival,
            from: victim.hold.from.max(rival.hold.from),
            until: victim.hold.until.min(rival.hold.until),
        }
    }

    /// The server that has granted the lock to the rival.
    pub(super) fn granting_server(&self) -> NodeId {
        self.rival.master_at(self.rival.hold.from)
    }

    /// The restarts in which that server has lost data since the victim's grant, or the server from which it has got
    /// the slot.
    pub(super) fn restarts_of_granting_server(&self) -> impl Iterator<Item = &'a Run> {
        let server = self.granting_server();
        let (victim, granted) = (self.victim, self.rival.hold.from);
        let has_passed_slot_on = move |run: &Run| {
            let is_later = |moved: &SlotMove| (run.started..granted).contains(&moved.began);
            run.node == victim.master_at(run.started) && victim.slot_moves().any(is_later)
        };
        (victim.lossy_restarts(granted)).filter(move |run| run.node == server || has_passed_slot_on(run))
    }

    /// `None` if one master has granted both holds.
    pub(super) fn split(&self) -> Option<Split<'a>> {
        let side = |case: &'a Case<'a>| {
            let master = case.master_at(self.from);
            let promotions = case.promotions(self.from).filter(|promotion| promotion.node == master);
            let promoted = promotions.last().map(|promotion| promotion.time);
            (promoted.max(case.forgot_master(master, self.from)), master, case)
        };
        let mut sides = [side(self.victim), side(self.rival)];
        sides.sort_by_key(|(promoted, ..)| *promoted);

        let [(_, old_master, on_old), (promoted, new_master, on_new)] = sides;
        (old_master != new_master).then_some(Split {
            on_old,
            on_new,
            old_master,
            new_master,
            promoted: promoted?,
        })
    }
}
