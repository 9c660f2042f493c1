//! Keeps the books of a run, and finds the callers that are not served or are overtaken.

use std::collections::BTreeMap;
use std::time::Duration;

use lockkeeper::Error;
use lockkeeper::simulation::Fault;
use tokio::time::Instant;

use super::{Call, OURS, TOTALS, Want};
use crate::fixture::fleet::Store;

/// Room for the polls of both lines, a declaration and a few renewals.
const MAX_REQUESTS_AT_REST: usize = 10;

/// A caller's number. Callers and the other events are numbered in the order in which they happen.
pub(super) type Id = usize;

/// The callers of one keeper that wait together. Readers and writers have a line each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line {
    pub(super) keeper: usize,
    pub(super) reads: bool,
}

impl Call {
    fn line(self) -> Line {
        Line {
            keeper: self.keeper,
            reads: self.want == Want::Read,
        }
    }

    fn waits(self) -> bool {
        self.max_wait != Some(Duration::ZERO)
    }

    const fn permits(self) -> u32 {
        match self.want {
            Want::Permits { count, .. } => count,
            _ => 1,
        }
    }

    const fn total(self) -> Option<u32> {
        match self.want {
            Want::Permits { total, .. } => total,
            _ => None,
        }
    }
}

pub(super) struct Judge {
    store: Store,
    began: Instant,
    /// Each event has one line here, whose index is its number.
    story: Vec<String>,
    /// The number of the episode's first event.
    episode: Id,
    /// That number for each episode but the first.
    rests: Vec<Id>,
    waiting: BTreeMap<Id, Call>,
    /// The call of each holder, and the number of its grant.
    holding: BTreeMap<Id, (Call, Id)>,
    /// For each line that was in use when the episode began or since, the caller that was or came first.
    first_of: BTreeMap<Line, Id>,
    last_grant: BTreeMap<Line, Id>,
    /// Pairs of a caller that has its place on the server, and a later one that must not overtake it.
    promises: Vec<(Id, Id)>,
    latest_total: Option<u32>,
    /// Whether the latest total must be on the server, even if no waiter declares it.
    is_total_due: bool,
    has_had_fault: bool,
    /// What the fault of this episode does.
    loses_requests: bool,
    loses_replies: bool,
    finding: Option<String>,
}

impl Judge {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            began: Instant::now(),
            story: Vec::new(),
            episode: 0,
            rests: Vec::new(),
            waiting: BTreeMap::new(),
            holding: BTreeMap::new(),
            first_of: BTreeMap::new(),
            last_grant: BTreeMap::new(),
            promises: Vec::new(),
            latest_total: None,
            is_total_due: false,
            has_had_fault: false,
            loses_requests: false,
            loses_replies: false,
            finding: None,
        }
    }

    pub(super) fn note(&mut self, event: &str) -> Id {
        let number = self.story.len();
        self.story
            .push(format!("{number:3} {:?} {event}", self.began.elapsed()));
        number
    }

    fn find(&mut self, finding: &str) {
        if self.finding.is_none() {
            self.finding = Some(format!("{}\n{finding}", self.story.join("\n")));
        }
    }

    /// The story up to the first finding.
    pub(super) fn verdict(&mut self) -> Result<(), String> {
        self.finding.take().map_or(Ok(()), Err)
    }

    pub(super) fn waiters(&self) -> Vec<Id> {
        self.waiting.keys().copied().collect()
    }

    /// Notes a call. `queued` are those of our lines that the server lists as waiting.
    pub(super) fn called(&mut self, call: Call, queued: &[Line]) -> Id {
        let id = self.note(&format!("{call:?}"));

        // A later caller of a line may inherit an earlier place.
        let is_first_of_line = *self.first_of.entry(call.line()).or_insert(id) == id;
        if is_first_of_line && call.waits() {
            let ahead = self.waiting.iter().filter(|(other, earlier)| {
                queued.contains(&earlier.line()) && self.has_place_before(**other, **earlier, call)
            });
            let ahead: Vec<_> = ahead.map(|(other, _)| (*other, id)).collect();
            self.promises.extend(ahead);
        }

        if call
            .total()
            .is_some_and(|total| self.latest_total.replace(total) != Some(total))
        {
            let is_queued = |(id, other): (&Id, &Call)| other.keeper == OURS && *id < self.episode;
            self.is_total_due = self.waiting.iter().any(is_queued) && !self.loses_requests;
        }
        self.waiting.insert(id, call);
        id
    }

    /// Whether the guide promises that the waiter `id`, whose line is in the server's queue, goes before `later`.
    fn has_place_before(&self, id: Id, earlier: Call, later: Call) -> bool {
        let has_rested = id < self.episode;
        if self.store == Store::Redis {
            // A fault may cost a ticket its turn.
            earlier.want == Want::Read && later.want == Want::Write && has_rested && !self.has_had_fault
        } else if earlier.want == Want::Read {
            later.want == Want::Write && has_rested
        } else {
            let is_first = self.first_of.get(&earlier.line()) == Some(&id);
            earlier.waits() && is_first && (has_rested || !self.loses_replies)
        }
    }

    pub(super) fn faulted(&mut self, fault: Fault, length: Duration) {
        self.note(&format!("{fault:?} for {length:?}"));
        self.has_had_fault = true;
        self.excuse_tickets();

        if !matches!(fault, Fault::DelayRequest(_) | Fault::DelayReply(_)) {
            self.loses_requests = true;
            self.is_total_due = false;
        }
        if fault == Fault::LoseReply {
            // A caller that does not know of its entry cannot keep it.
            self.loses_replies = true;
            self.promises.retain(|(earlier, _)| *earlier < self.episode);
        }
    }

    pub(super) fn note_requests_at_rest(&mut self, in_a_second: usize) {
        if in_a_second > MAX_REQUESTS_AT_REST {
            self.find(&format!("{in_a_second} requests in a second, although nothing happens"));
        }
    }

    pub(super) fn failed(&mut self, id: Id, error: &Error) {
        let has_no_limit = self.waiting[&id].max_wait.is_none();
        self.ended(id, &error.to_string());
        if has_no_limit {
            self.find(&format!("{id} has given up"));
        }
    }

    fn excuse_tickets(&mut self) {
        if self.store == Store::Redis {
            self.promises.clear();
        }
    }

    pub(super) fn ended(&mut self, id: Id, how: &str) {
        self.note(&format!("{id} {how}"));
        self.waiting.remove(&id);
        self.holding.remove(&id);
    }

    pub(super) fn upgraded(&mut self, id: Id) {
        self.note(&format!("{id} has upgraded"));
        self.holding.get_mut(&id).unwrap().0.want = Want::Write;
    }

    pub(super) fn granted(&mut self, id: Id) {
        let grant = self.note(&format!("{id} is granted"));
        let call = self.waiting.remove(&id).unwrap();
        self.is_total_due |= call.total().is_some() && call.total() == self.latest_total && !self.loses_requests;

        if !call.waits() {
            self.excuse_tickets();
        } else if let Some(overtaken) = self.overtaken_in_line(id, call).or(self.overtaken_on_server(id, call)) {
            self.find(&format!("{id} has overtaken {overtaken}"));
        }
        self.last_grant.insert(call.line(), grant);
        self.holding.insert(id, (call, grant));
    }

    fn overtaken_in_line(&self, id: Id, call: Call) -> Option<Id> {
        let keeps_order = |earlier: Id| match call.want {
            Want::Read => false,
            // The first requests of a semaphore's callers may overlap.
            Want::Permits { .. } => earlier < self.episode && id >= self.episode,
            // A grant gives some of the waiting writers their own entries.
            Want::Write if self.store != Store::Redis => self.last_grant.get(&call.line()) < Some(&earlier),
            Want::Lock | Want::Write => true,
        };

        let in_line = self.waiting.range(..id);
        let in_line = in_line.filter(|(_, other)| other.line() == call.line() && other.waits());
        in_line
            .map(|(earlier, _)| *earlier)
            .find(|earlier| keeps_order(*earlier))
    }

    fn overtaken_on_server(&self, id: Id, call: Call) -> Option<Id> {
        let older_holds = self.holding.values().filter(|(_, grant)| *grant < id);
        let held: u32 = older_holds.map(|(holder, _)| holder.permits()).sum();
        let fit_together = |earlier: &Call| {
            matches!(call.want, Want::Permits { .. }) && held + call.permits() + earlier.permits() <= TOTALS[1]
        };

        let ahead = self.promises.iter().filter(|(_, later)| *later == id);
        let mut ahead = ahead.map(|(earlier, _)| *earlier);
        ahead.find(|earlier| self.waiting.get(earlier).is_some_and(|earlier| !fit_together(earlier)))
    }

    /// Judges the state at rest, and begins the next episode. `stored_total` is that of a semaphore on the server.
    pub(super) fn rested(&mut self, stored_total: u32) {
        self.episode = self.note(&format!("at rest, with a total of {stored_total}"));

        (self.loses_requests, self.loses_replies) = (false, false);
        self.rests.push(self.episode);
        let heads = self.possible_heads();

        // A line whose head is unknown promises no place.
        self.first_of.clear();
        for id in &heads {
            let call = self.waiting[id];
            let first = self.first_of.entry(call.line()).or_insert(*id);
            if self.waiting.get(first).is_some_and(|first| first.want != call.want) {
                *first = self.episode;
            }
        }

        let is_total_due = self.is_total_due || self.waiting.values().any(|call| call.total().is_some());
        let total = self.latest_total.filter(|_| is_total_due).unwrap_or(stored_total);

        // Whichever of the first waiters the server has put first, it should have been served.
        if !heads.is_empty() && heads.iter().all(|id| self.would_grant(self.waiting[id], total)) {
            self.find(&format!("{heads:?} wait, although nobody is in their way"));
        }
        if total != stored_total {
            self.find(&format!("the total should be {total}"));
        }

        // A holder can pass the object on without the server's queue.
        for (id, (call, _)) in &self.holding {
            self.first_of.entry(call.line()).or_insert(*id);
        }
    }

    /// The waiters that may be the first of their lines. A semaphore's callers of one episode have no strict order.
    fn possible_heads(&self) -> Vec<Id> {
        let episode_of = |id: Id| self.rests.partition_point(|rest| *rest < id);
        let mut firsts = BTreeMap::new();
        let heads = self.waiting.iter().filter(|(id, call)| {
            let first = *firsts.entry(call.line()).or_insert(**id);
            first == **id || matches!(call.want, Want::Permits { .. }) && episode_of(first) == episode_of(**id)
        });
        heads.map(|(id, _)| *id).collect()
    }

    fn would_grant(&self, call: Call, total: u32) -> bool {
        let mut holders = self.holding.values().map(|(holder, _)| *holder);
        match call.want {
            Want::Lock | Want::Write => self.holding.is_empty(),
            Want::Read => holders.all(|holder| holder.want == Want::Read),
            Want::Permits { count, .. } => holders.map(Call::permits).sum::<u32>() + count <= total,
        }
    }
}
