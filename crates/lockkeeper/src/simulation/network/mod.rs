//! The simulated network between processes and servers. The models of all stores use it.
//!
//! Each process has a [`Link`], and each server is a *node* with a number. A request is a closure that the model
//! supplies, and a [`Call`] that describes it. The request travels to its node, the closure runs there, and the result
//! travels back as the reply.
//!
//! There are two ways to give a call a [`Fault`]. A [`Rule`] applies a fixed fault to the calls that match it. The
//! [chooser](Network::choose) is a function that sees each call as it is sent, and may pick any fault for it.

mod call;
mod fault;
mod journal;
mod link;
mod matcher;
mod rule;
mod travel;

use std::collections::BTreeMap;
use std::fmt;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

pub use self::call::{Call, CallKind};
pub use self::fault::{Fault, Faults};
use self::journal::Journal;
pub use self::link::Link;
use self::link::LinkState;
pub use self::matcher::Matcher;
pub use self::rule::Rule;
pub(crate) use self::travel::{connection_reset, pause};
use crate::base::clock::Clock;
use crate::base::{Locked, lock, task};

/// How long a message takes in each direction, unless a test sets another time.
const DEFAULT_LATENCY: Duration = Duration::from_millis(1);

type Chooser = Box<dyn FnMut(&Call) -> Option<Fault> + Send>;

type Check = Arc<dyn Fn() + Send + Sync>;

/// A network in virtual time. Clones are the same network.
#[derive(Clone)]
pub struct Network(Arc<Shared>);

struct Shared {
    runtime: Handle,
    clock: Arc<VirtualClock>,
    state: Mutex<State>,
    /// Has its own mutex, outside `state`, so that the chooser can call methods that lock `state`.
    chooser: Mutex<Option<Chooser>>,
    /// Signalled when a link or a node changes.
    changed: Notify,
    /// Signalled when no request is in flight any more.
    drained: Notify,
}

struct State {
    latency: Duration,
    /// How long a server works on each request.
    service_time: Duration,
    /// When each node will have finished the requests that it has received so far.
    busy_until: BTreeMap<usize, Duration>,
    links: Vec<LinkState>,
    /// The nodes that do not work.
    outages: BTreeMap<usize, Outage>,
    rules: Vec<Rule>,
    /// Runs after each request that a server has run.
    check: Option<Check>,
    in_flight: usize,
    journal: Journal,
}

/// Why a node does not reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// The node runs no requests until it thaws. For a [`Fault::Freeze`], the value is the time at which it ends.
    Frozen(Option<Duration>),
    /// The node's port is closed, so clients get an error at once.
    Stopped,
    /// The node is cut off from all processes, so messages are lost without an error.
    Isolated,
}

/// A clock that follows virtual time. It starts at one second, because a real clock's time since boot is never zero.
#[derive(Debug)]
struct VirtualClock(Instant);

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        self.0.elapsed() + Duration::from_secs(1)
    }
}

impl Network {
    /// Creates a network without faults on the current runtime.
    pub fn new() -> Self {
        let network = Self(Arc::new(Shared {
            runtime: Handle::current(),
            clock: Arc::new(VirtualClock(Instant::now())),
            state: Mutex::new(State {
                latency: DEFAULT_LATENCY,
                service_time: Duration::ZERO,
                busy_until: BTreeMap::new(),
                links: Vec::new(),
                outages: BTreeMap::new(),
                rules: Vec::new(),
                check: None,
                in_flight: 0,
                journal: Journal::new(),
            }),
            chooser: Mutex::new(None),
            changed: Notify::new(),
            drained: Notify::new(),
        }));

        // The chooser, the check and the rules may hold clones of the network, which makes a reference cycle. The task
        // below never ends, so it is dropped when the runtime shuts down, and then breaks the cycle.
        let shared = Arc::clone(&network.0);
        let at_shutdown = DropGuard::new((), move |()| {
            let rules = std::mem::take(&mut lock(&shared.state).rules);
            let check = lock(&shared.state).check.take();
            let chooser = lock(&shared.chooser).take();
            drop((rules, check, chooser));
        });
        network.spawn(async move {
            let _at_shutdown = at_shutdown;
            std::future::pending::<()>().await;
        });

        network
    }

    /// Adds a process. Links are numbered from 0.
    pub fn link(&self) -> Link {
        let mut state = self.state();
        state.links.push(LinkState::default());
        Link::new(self, state.links.len() - 1)
    }

    /// The virtual time since the network was created.
    pub fn now(&self) -> Duration {
        self.0.clock.0.elapsed()
    }

    /// A deadline clock that follows virtual time.
    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        self.0.clock.clone()
    }

    /// Sets how long a message takes in each direction. Tokio's timers count whole milliseconds.
    pub fn set_latency(&self, latency: Duration) {
        self.state().latency = latency;
    }

    /// Makes each server run its requests one after the other, and take this long for each.
    ///
    /// By default a request takes no time.
    pub fn set_service_time(&self, time: Duration) {
        self.state().service_time = time;
    }

    /// Queues a request at a node, and returns how long the node needs until it has finished that request.
    fn enqueue_at(&self, node: usize) -> Duration {
        let now = self.now();
        let state = &mut *self.state();
        let busy_until = state.busy_until.entry(node).or_default();
        *busy_until = now.max(*busy_until) + state.service_time;
        *busy_until - now
    }

    /// Selects calls of all links for a fault.
    pub fn on(&self, matcher: Matcher) -> Faults {
        Faults::new(self, matcher)
    }

    /// Removes all rules, and forwards the messages that they held back.
    pub fn clear(&self) {
        let rules = std::mem::take(&mut self.state().rules);
        for rule in &rules {
            rule.remove();
        }
    }

    /// Sets the *chooser*: a function that may pick a fault for each call as it is sent. Replaces any previous chooser.
    ///
    /// The chooser may call any method of the network or of a server, except `choose` itself.
    pub fn choose(&self, chooser: impl FnMut(&Call) -> Option<Fault> + Send + 'static) {
        *lock(&self.0.chooser) = Some(Box::new(chooser));
    }

    /// Calls `check` whenever a server has run a request, before anything else happens. Replaces any previous check.
    pub fn after_each_request(&self, check: impl Fn() + Send + Sync + 'static) {
        self.state().check = Some(Arc::new(check));
    }

    /// Freezes a server. Its requests wait, and run in order after the [thaw](Self::thaw).
    pub fn freeze(&self, node: usize) {
        self.begin_outage(node, Outage::Frozen(None));
    }

    /// Ends a freeze.
    pub fn thaw(&self, node: usize) {
        self.end_outage(node, |outage| matches!(outage, Outage::Frozen(_)));
    }

    /// Closes a server's port and resets its connections. The server keeps its data.
    pub fn stop(&self, node: usize) {
        self.begin_outage(node, Outage::Stopped);
    }

    /// Opens the port of a stopped server.
    pub fn start(&self, node: usize) {
        self.end_outage(node, |outage| outage == Outage::Stopped);
    }

    /// Cuts a server off from all processes. Requests and replies are lost without an error.
    pub fn isolate(&self, node: usize) {
        self.begin_outage(node, Outage::Isolated);
    }

    /// Ends all outages of servers and all partitions. Crashed processes stay dead.
    pub fn heal_all(&self) {
        self.change(|state| {
            state.outages.clear();
            for link in &mut state.links {
                link.heal();
            }
        });
    }

    /// How many calls were sent. This is the number of the next call.
    pub fn sent(&self) -> u64 {
        self.state().journal.sent()
    }

    /// Waits until no request or reply is in flight. Signals do not count.
    pub async fn wait_until_idle(&self) {
        self.until(&self.0.drained, |state| state.in_flight == 0).await;
    }

    /// The calls since the log was cleared, oldest first.
    pub fn log(&self) -> Vec<Arc<Call>> {
        self.state().journal.calls().to_vec()
    }

    /// The matching calls in the log.
    pub fn calls(&self, matcher: &Matcher) -> Vec<Arc<Call>> {
        let mut calls = self.log();
        calls.retain(|call| matcher.matches(call));
        calls
    }

    /// Counts the matching calls in the log.
    pub fn count(&self, matcher: &Matcher) -> usize {
        self.calls(matcher).len()
    }

    /// Returns one line for each event of the logged calls, in order and with its time.
    pub fn trace(&self) -> Vec<String> {
        self.state().journal.trace()
    }

    /// Empties the log and the trace.
    pub fn clear_log(&self) {
        self.state().journal.clear();
    }

    /// Sets whether calls are logged. Long runs turn that off.
    pub fn keep_log(&self, is_kept: bool) {
        self.state().journal.is_kept = is_kept;
    }

    /// Whether the server's port is closed, which its clients notice at once.
    pub(crate) fn is_stopped(&self, node: usize) -> bool {
        self.state().outages.get(&node) == Some(&Outage::Stopped)
    }

    /// Starts a task on the network's runtime.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        task::spawn(&self.0.runtime, work);
    }

    /// Freezes a working server, and thaws it after `length`.
    fn freeze_for(&self, node: usize, length: Duration) {
        if self.state().outages.contains_key(&node) {
            return;
        }

        let network = self.clone();
        let freeze = Outage::Frozen(Some(self.now() + length));
        self.begin_outage(node, freeze);
        self.spawn(async move {
            sleep(length).await;
            network.end_outage(node, |outage| outage == freeze);
        });
    }

    fn begin_outage(&self, node: usize, outage: Outage) {
        self.change(|state| _ = state.outages.insert(node, outage));
    }

    fn end_outage(&self, node: usize, is_meant: impl Fn(Outage) -> bool) {
        self.change(|state| state.outages.retain(|at, outage| *at != node || !is_meant(*outage)));
    }

    fn state(&self) -> Locked<'_, State> {
        lock(&self.0.state)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.0.changed.notify_waiters();
    }

    /// Waits for a condition. `Notify` wakes its waiters in order, which keeps a run deterministic.
    async fn until(&self, signal: &Notify, condition: impl Fn(&State) -> bool) {
        loop {
            let signalled = signal.notified();
            if condition(&self.state()) {
                return;
            }
            signalled.await;
        }
    }
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}
