//! The faults of a run and the acts of its operator: when they come, whom they hit, and how long they last.
//!
//! Each incident is drawn by itself. Many begin just after another has begun or ended, or at the moment of a server's
//! step, because random times would miss the short windows there.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use lockkeeper_redis_model::{Cut, DataKept, Fault, Host, NodeId, ProcessId, ReplicaKind, Restart, Step, Topology};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::context::RunContext;
use super::plan::{Kind, Span, random_plan};
use super::scenario::{CALM, Chance, Confirmation, LAST_FAULT};
use crate::fixture::{Setup, ms, secs};

/// Starts all incidents of a run. Returns at the calm, when they have ended.
pub(super) async fn inject(context: &Rc<RunContext>, mut chance: Rng) {
    let plan = random_plan(context.scenario.setup, &mut chance);
    sleep(chance.millis(0..=12_000)).await;
    for (kind, span) in plan {
        aim(context, &mut chance).await;
        if context.model.now() >= LAST_FAULT {
            break;
        }

        let details = chance.fork();
        let strike = |kind, length, is_lasting| {
            let (context, chance) = (Rc::clone(context), details.clone());
            Incident {
                context,
                chance,
                length,
                is_lasting,
            }
            .strike(kind);
        };

        // A fault often flaps before it lasts, or shows on the replica's link first.
        if chance.bool() || span == Span::Long {
            let length = chance.millis(1_000..=2_000);
            strike(chance.one_of(&[kind, Kind::LoseReplica]), length, false);
            sleep(length + chance.millis(1..=500)).await;
            aim(context, &mut chance).await;
        }
        let length = span.random_length(&mut chance).min(CALM - context.model.now());
        strike(kind, length, span == Span::Lasting);

        let gap = match chance.u8(..4) {
            0 => chance.millis(0..=500),
            1 if length < secs(8) => length + chance.millis(0..=2_000),
            _ => chance.millis(500..=8_000),
        };
        sleep(gap).await;
    }
    sleep((CALM + ms(1)).saturating_sub(context.model.now())).await;
}

/// Mostly waits for the next step of a server.
async fn aim(context: &RunContext, chance: &mut Rng) {
    if !chance.one_in(4) {
        let step = chance.one_of(&[
            Step::Write,
            Step::Write,
            Step::Wait,
            Step::Wait,
            Step::Wait,
            Step::Accept,
        ]);
        drop(timeout(ms(1_500), context.model.next(step)).await);
    }
}

#[derive(Clone)]
struct Incident {
    context: Rc<RunContext>,
    chance: Rng,
    length: Duration,
    /// Whether the loss of one node outlasts the calm, if locks should go on without that node.
    is_lasting: bool,
}

impl Incident {
    fn strike(&mut self, kind: Kind) {
        let context = Rc::clone(&self.context);
        let name = self.chance.one_of(context.scenario.names);
        let master = self.master_for(name);
        let node = self.any_node(master);
        let process = self.chance.u8(context.processes());

        match kind {
            Kind::IsolateMaster => self.isolate(master),
            Kind::LoseReplica => self.lose_replica(master),
            Kind::CutKeeper => self.cut_keeper(process, node),
            Kind::SplitAtRandom => self.split_at_random(),
            Kind::Freeze => self.begin(Fault::Frozen(node)),
            Kind::Crash => self.crash(node),
            Kind::Fill if self.chance.bool() => self.begin(Fault::OutOfMemory(master)),
            Kind::Fill => self.begin(Fault::OutOfConnections(node)),
            Kind::Refuse => self.refuse(),
            Kind::Silence => self.begin(Fault::SilentConnections(process, node)),
            Kind::CloseIdle => self.close_idle(),
            Kind::FlushScripts => self.flush_scripts(master),
            Kind::KillClients => context.model.kill_clients(node),
            Kind::KillKeeper => {
                context.model.kill(process);
                context.tasks.borrow()[usize::from(process)].abort();
            }
            Kind::FailOver => self.fail_over(master),
            Kind::PromoteFreshCopy => self.promote_fresh_copy(master),
            Kind::ForgetMaster => self.forget_master(master),
            Kind::CrashMaster => {
                let downtime = context.scenario.deployment.down_after + self.chance.millis(1_000..=10_000);
                self.length = downtime.min(CALM - context.model.now());
                let restart = self.any_restart(master);
                self.begin(Fault::Down(master, restart));
            }
            Kind::ForbidProbe => self.forbid_probe(),
            Kind::MoveSlot => {
                let target = self.any_server();
                context.model.move_slot(name, target, self.chance.millis(4..=1_000));
            }
            Kind::DemoteFormerMasters => demote_former_masters(&context),
            Kind::MisleadResolver => {
                let answer = self.some_servers();
                self.begin(Fault::ResolverSays(process, answer));
            }
            Kind::RepointName => self.repoint_name(),
        }
    }

    /// Starts a fault that ends with the incident.
    fn begin(&self, fault: Fault) {
        let id = self.context.model.begin(fault);
        self.after(self.length, move |context| context.model.end(id));
    }

    /// Like `begin`, for the loss of one node.
    fn begin_loss(&self, fault: Fault) {
        let scenario = &self.context.scenario;
        let has_spare =
            scenario.setup == Setup::Quorum || (scenario.setup.has_voters() && scenario.deployment.replicas > 0);
        let may_last = has_spare && scenario.confirmation != Confirmation::Strict;
        if may_last && self.is_lasting && self.context.lasting_fault.get().is_none() {
            self.context.lasting_fault.set(Some(self.context.model.begin(fault)));
        } else {
            self.begin(fault);
        }
    }

    fn after(&self, delay: Duration, act: impl FnOnce(&RunContext) + 'static) {
        let context = Rc::clone(&self.context);
        spawn_local(async move {
            sleep(delay).await;
            act(&context);
        });
    }

    fn master_for(&mut self, name: &str) -> NodeId {
        match self.context.scenario.setup {
            Setup::Quorum => self.any_server(),
            _ => self.context.model.master_for(name),
        }
    }

    fn any_server(&mut self) -> NodeId {
        self.chance.usize(self.context.scenario.deployment.servers())
    }

    /// One or two servers.
    fn some_servers(&mut self) -> Vec<NodeId> {
        let mut servers: Vec<_> = self.context.scenario.deployment.servers().collect();
        self.chance.shuffle(&mut servers);
        servers.truncate(self.chance.one_of(&[1, 1, 2]));
        servers
    }

    /// Mostly the master, or else one of its replicas or any node.
    fn any_node(&mut self, master: NodeId) -> NodeId {
        match self.chance.u8(..5) {
            0 => self.replica_of(master).unwrap_or(master),
            1 => self.chance.usize(self.context.scenario.deployment.nodes()),
            _ => master,
        }
    }

    fn replica_of(&mut self, master: NodeId) -> Option<NodeId> {
        let deployment = self.context.scenario.deployment;
        let shard = deployment
            .servers()
            .filter(|server| deployment.shard_of(*server) == deployment.shard_of(master));
        self.chance
            .choice(shard.filter(|server| *server != master).collect::<Vec<_>>())
    }

    fn any_cut(&mut self) -> Cut {
        self.chance
            .one_of(&[Cut::Drop, Cut::Drop, Cut::DropOneWay, Cut::Reset, Cut::Reset])
    }

    fn partition(&mut self, one: Vec<Host>, other: Vec<Host>) -> Fault {
        let cut = self.any_cut();
        if self.chance.bool() {
            Fault::Partition(cut, one, other)
        } else {
            Fault::Partition(cut, other, one)
        }
    }

    fn nodes(&self) -> impl Iterator<Item = Host> + use<> {
        self.context.scenario.deployment.nodes().map(Host::Node)
    }

    fn isolate(&mut self, master: NodeId) {
        let mut inside = vec![Host::Node(master)];
        if self.chance.bool() {
            inside.extend(
                self.context
                    .processes()
                    .filter(|_| self.chance.bool())
                    .map(Host::Process),
            );
            let sentinel = self.chance.choice(self.context.scenario.deployment.sentinels());
            inside.extend(sentinel.filter(|_| self.chance.one_in(3)).map(Host::Node));
        }

        let is_alone = inside.len() == 1;
        let outside = self.nodes().filter(|node| !inside.contains(node)).collect();
        let fault = self.partition(inside, outside);
        if is_alone {
            self.begin_loss(fault);
        } else {
            self.begin(fault);
        }
    }

    fn lose_replica(&mut self, master: NodeId) {
        let Some(replica) = self.replica_of(master) else { return };
        match self.chance.u8(..5) {
            0 | 1 => self.begin_loss(Fault::Frozen(replica)),
            2 => {
                let lag = self.chance.millis(5..=1_500);
                self.begin(Fault::Lags(replica, lag));
            }
            3 => self.crash(replica),
            _ => {
                let fault = self.partition(vec![Host::Node(replica)], vec![Host::Node(master)]);
                self.begin_loss(fault);
            }
        }
    }

    fn cut_keeper(&mut self, process: ProcessId, node: NodeId) {
        let nodes = if self.chance.bool() {
            self.nodes().collect()
        } else {
            vec![Host::Node(node)]
        };
        let fault = self.partition(vec![Host::Process(process)], nodes);
        self.begin(fault);
    }

    fn split_at_random(&mut self) {
        let hosts = self.nodes().chain(self.context.processes().map(Host::Process));
        let (one, other) = hosts.partition(|_| self.chance.bool());
        let fault = self.partition(one, other);
        self.begin(fault);
    }

    fn any_restart(&mut self, node: NodeId) -> Restart {
        let deployment = self.context.scenario.deployment;
        let is_server = deployment.servers().contains(&node);
        Restart {
            data: self.chance.one_of(&[DataKept::All, DataKept::Older, DataKept::Nothing]),
            has_snapshot: self.chance.one_in(3),
            forgets_master: false,
            is_silent: self.chance.one_in(3),
            loading: if is_server && self.chance.one_in(3) {
                self.chance.millis(100..=5_000)
            } else {
                Duration::ZERO
            },
            moves: deployment.topology == Topology::Cluster && self.chance.one_in(3),
        }
    }

    fn crash(&mut self, node: NodeId) {
        let restart = self.any_restart(node);

        // A supervisor often restarts a process at once.
        if self.chance.bool() {
            self.length = self.length.min(self.chance.millis(10..=1_500));
        }
        self.begin_loss(Fault::Down(node, restart));
    }

    /// The name lists the replica, mostly first, until that is demoted again.
    fn forget_master(&mut self, master: NodeId) {
        let Some(replica) = self.replica_of(master) else { return };
        let restart = Restart {
            data: self
                .chance
                .one_of(&[DataKept::All, DataKept::Saved, DataKept::Saved, DataKept::Nothing]),
            has_snapshot: !self.chance.one_in(4),
            forgets_master: true,
            ..self.any_restart(replica)
        };
        let model = &self.context.model;
        model.end(model.begin(Fault::Down(replica, restart)));
        if self.chance.bool() {
            model.overflow_backlog(replica);
        }

        let mut servers: Vec<_> = self.context.scenario.deployment.servers().collect();
        let first = self.chance.one_of(&[replica, replica, master]);
        servers.sort_by_key(|server| *server != first);
        model.point_name(&servers);
        if self.context.scenario.setup == Setup::HostName {
            self.after(self.length, demote_former_masters);
            self.after(self.length, point_at_master);
        }
    }

    /// The ACL lacks the probe's shared keys, or also those under the names of the locks.
    fn forbid_probe(&mut self) {
        let text = self.chance.one_of(&["lockkeeper_probe:{", "lockkeeper_probe:"]);
        self.length = CALM - self.context.model.now();
        for server in self.context.scenario.deployment.servers() {
            self.begin(Fault::ForbidsKeys(server, text));
        }
    }

    /// An ACL is usually the same on all nodes.
    fn refuse(&mut self) {
        let deployment = self.context.scenario.deployment;
        let of_voters: &[_] = match deployment.topology {
            _ if !self.context.scenario.setup.has_voters() => &[],
            Topology::Sentinel => &["SENTINEL REPLICAS", "SENTINEL SENTINELS"],
            _ => &["CLUSTER NODES"],
        };
        let command = if !of_voters.is_empty() && self.chance.bool() {
            self.chance.one_of(of_voters)
        } else {
            self.chance.one_of(&[
                "WAIT",
                "INFO",
                "SUBSCRIBE",
                "SSUBSCRIBE",
                "SCRIPT",
                "CLIENT",
                "PING",
                "EVALSHA",
            ])
        };

        if self.chance.one_in(3) {
            self.length = CALM - self.context.model.now();
        }
        for node in deployment.nodes() {
            self.begin(Fault::Refuses(node, command));
        }
    }

    fn flush_scripts(&mut self, server: NodeId) {
        let mut delay = Duration::ZERO;
        while delay < self.length {
            self.after(delay, move |context| context.model.flush_scripts(server));
            delay += self.chance.millis(200..=2_000);
        }
    }

    /// A server's `timeout` is a setting, so it lasts.
    fn close_idle(&mut self) {
        self.length = CALM - self.context.model.now();
        let timeout = secs(self.chance.u64(1..=8));
        for server in self.context.scenario.deployment.servers() {
            self.begin(Fault::ClosesIdle(server, timeout));
        }
    }

    fn fail_over(&mut self, master: NodeId) {
        let context = Rc::clone(&self.context);
        let model = &context.model;
        let Some(replica) = self.replica_of(master) else { return };

        match context.scenario.deployment.topology {
            Topology::Sentinel => model.fail_over(self.chance.usize(context.scenario.deployment.sentinels())),
            Topology::Cluster => model.fail_over(replica),
            _ if model.master_of(replica).is_none() || !model.is_running(replica) => {}
            _ => {
                model.promote(replica);
                self.announce_promotion();
            }
        }
    }

    /// A name may list all servers for the length of the incident, as a headless Service does.
    fn announce_promotion(&mut self) {
        let delay = self.chance.millis(0..=3_000).min(self.length);
        if self.context.scenario.setup == Setup::HostName && self.chance.one_in(3) {
            let mut servers: Vec<_> = self.context.scenario.deployment.servers().collect();
            self.chance.shuffle(&mut servers);
            self.after(delay, move |context| context.model.point_name(&servers));
            self.after(self.length, point_at_master);
        } else {
            self.after(delay, point_at_master);
        }
    }

    /// A migration: a new replica is promoted as soon as it has its copy.
    fn promote_fresh_copy(&mut self, master: NodeId) {
        let Some(replica) = self.replica_of(master) else { return };
        let model = &self.context.model;
        model.end(model.begin(Fault::Down(replica, Restart::keeping(DataKept::Nothing))));

        let mut incident = self.clone();
        spawn_local(async move {
            let context = Rc::clone(&incident.context);
            let model = &context.model;
            let has_copy = timeout(secs(7), model.next(Step::FullCopy)).await.is_ok();
            if has_copy && model.now() < LAST_FAULT && model.master_of(replica).is_some() && model.is_running(replica) {
                incident.length = incident.length.min(CALM - model.now());
                model.promote(replica);
                incident.announce_promotion();
            }
        });
    }

    /// Points the name elsewhere for the length of the incident: steadily, or in turn with the master.
    fn repoint_name(&mut self) {
        let servers = self.some_servers();
        let period = if self.chance.bool() {
            self.length
        } else {
            self.chance.millis(500..=5_000)
        };

        let mut start = Duration::ZERO;
        while start < self.length {
            let servers = servers.clone();
            self.after(start, move |context| context.model.point_name(&servers));
            self.after((start + period).min(self.length), point_at_master);
            start += 2 * period;
        }
    }
}

fn point_at_master(context: &RunContext) {
    let master = context.model.master_for("");
    match context.scenario.setup {
        Setup::HostName => context.model.point_name(&[master]),
        _ => context.model.point_proxy(master),
    }
}

/// Makes all other servers follow the latest master, where no sentinel or cluster does that.
pub(super) fn demote_former_masters(context: &RunContext) {
    let master = context.model.master_for("");
    let deployment = context.scenario.deployment;
    for server in deployment.servers().filter(|server| *server != master) {
        let is_left_alone =
            deployment.topology == Topology::Standalone || deployment.kind_of(server) == ReplicaKind::Tool;
        if is_left_alone && context.model.master_of(server) != Some(master) {
            context.model.demote(server, master);
        }
    }
}
