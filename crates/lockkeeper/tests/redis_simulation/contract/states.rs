//! Brings the model and real nodes into the same states, and asks both the same questions.

use lockkeeper_redis_model::{
    DataKept, Deployment, Entrance, Fault, NodeId, RedisWorld, ReplicaKind, Restart, Topology,
};
use lockkeeper_testkit::one_replica::{self, Absence, Servers, SilentReplica, TAG};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{RedisServer, wait_until};
use redis::{Cmd, Value, cmd};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use super::likeness::unmatched;
use super::{command, connect, on_the_model, release_of, require_redis_7, send};
use crate::fixture::secs;

/// What happens to the deployment. Each event follows those before it in a test.
#[derive(Clone, Copy, Debug)]
enum Event {
    Nothing,
    ReplicaFreezes,
    ReplicaDies,
    ReplicaLoads,
    ReplicaIsPromoted,
    /// Only after the promotion.
    BacklogsExpire,
    ReplicaHides,
    MasterFills,
    MasterRefusesWait,
    SlotBeginsToMove,
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Master,
    Replica,
    Sentinel,
    /// The second master of a cluster.
    OtherMaster,
}

/// Commands for one new connection. `GROUP` stands for the name by which sentinels know the master.
type Questions = (Role, &'static [&'static str]);

/// An event, and the questions that follow it.
type Phase = (Event, &'static [Questions]);

const WRITE: Questions = (
    Role::Master,
    &["SET {b}:key 1", "WAIT 1 200", "ROLE", "INFO replication"],
);

const OF_SENTINEL: Questions = (
    Role::Sentinel,
    &[
        "HELLO 3",
        "SENTINEL GET-MASTER-ADDR-BY-NAME GROUP",
        "SENTINEL MASTER GROUP",
        "SENTINEL REPLICAS GROUP",
        "SENTINEL SENTINELS GROUP",
        "SENTINEL CKQUORUM GROUP",
    ],
);

const OF_MEMBER: Questions = (Role::OtherMaster, &["CLUSTER NODES", "CLUSTER SLOTS"]);

const MISSING_SCRIPT: &str = "EVALSHA 0123456789012345678901234567890123456789 1 {b}:key";

#[test(stores)]
async fn a_master_and_its_replica_answer_alike() {
    const HANDSHAKE: &[&str] = &[
        "CLIENT SETINFO LIB-NAME test",
        "HELLO 3",
        "CLIENT SETNAME test",
        "TIME",
        "ROLE",
        "INFO server",
        "INFO memory",
        "INFO replication",
        "INFO stats",
        "CLUSTER SLOTS",
        MISSING_SCRIPT,
    ];
    const ON_REPLICA: Questions = (Role::Replica, &["SET {b}:key 1", "WAIT 1 200", "EXISTS {b}:key"]);
    const WITHOUT_WRITE: Questions = (Role::Master, &["HELLO 3", "WAIT 1 200"]);

    let phases: &[Phase] = &[
        (
            Event::Nothing,
            &[WRITE, ON_REPLICA, (Role::Master, HANDSHAKE), (Role::Replica, HANDSHAKE)],
        ),
        (Event::ReplicaFreezes, &[WRITE, WITHOUT_WRITE]),
        (Event::ReplicaDies, &[WRITE, WITHOUT_WRITE]),
        (Event::MasterRefusesWait, &[WRITE]),
        (
            Event::MasterFills,
            &[(Role::Master, &["SET {b}:key 2", "DEL {b}:other"])],
        ),
    ];
    assert_alike(Topology::Standalone, phases).await;
}

#[test(stores)]
async fn a_promoted_replica_and_its_old_master_answer_alike() {
    const ON_REPLICA: Questions = (
        Role::Replica,
        &["HELLO 3", "ROLE", "INFO replication", "INFO stats", "SET {b}:key 1"],
    );
    let events = [Event::ReplicaIsPromoted, Event::BacklogsExpire];
    assert_alike(
        Topology::Standalone,
        &events.map(|event| (event, &[ON_REPLICA, WRITE][..])),
    )
    .await;
}

#[test(stores)]
async fn sentinels_with_a_hidden_replica_answer_alike() {
    assert_alike(Topology::Sentinel, &[(Event::ReplicaHides, &[OF_SENTINEL])]).await;
}

#[test(stores)]
async fn sentinels_answer_alike() {
    let events = [Event::Nothing, Event::ReplicaFreezes, Event::ReplicaDies];
    assert_alike(Topology::Sentinel, &events.map(|event| (event, &[OF_SENTINEL][..]))).await;
}

#[test(stores)]
async fn the_nodes_of_a_cluster_answer_alike() {
    const FOREIGN_KEYS: &[&str] = &[
        "HELLO 3",
        "CLUSTER MYID",
        "EXISTS {b}:key",
        "EXISTS b c",
        MISSING_SCRIPT,
    ];
    let phases: &[Phase] = &[
        (
            Event::Nothing,
            &[
                WRITE,
                OF_MEMBER,
                (Role::OtherMaster, FOREIGN_KEYS),
                (Role::Replica, FOREIGN_KEYS),
            ],
        ),
        (Event::ReplicaFreezes, &[WRITE, OF_MEMBER]),
        (Event::ReplicaDies, &[WRITE, OF_MEMBER]),
    ];
    assert_alike(Topology::Cluster, phases).await;
}

#[test(stores)]
async fn both_masters_of_a_moving_slot_answer_alike() {
    const OF_SOURCE: &[&str] = &["EXISTS {b}:key", "EXISTS {b}:other", "EXISTS {b}:key {b}:other"];
    const OF_TARGET: &[&str] = &[
        "ASKING",
        "EXISTS {b}:key",
        "EXISTS {b}:key",
        "ASKING",
        "EXISTS {b}:key {b}:other",
    ];
    let phases: &[Phase] = &[
        (Event::Nothing, &[WRITE]),
        (
            Event::SlotBeginsToMove,
            &[(Role::Master, OF_SOURCE), (Role::OtherMaster, OF_TARGET)],
        ),
    ];
    assert_alike(Topology::Cluster, phases).await;
}

#[test(stores)]
async fn a_node_that_loads_its_data_answers_alike() {
    const COMMANDS: &[&str] = &[
        "HELLO 3",
        "CLIENT SETNAME test",
        "TIME",
        "INFO server",
        "PING",
        "SCRIPT LOAD return",
    ];
    const QUESTIONS: &[Questions] = &[(Role::Replica, COMMANDS), (Role::Replica, &["CLUSTER MYID"])];

    // Later versions than the model's tell their id while they load.
    let is_later = RedisServer::start().version().at_least(7, 4);
    let questions = if is_later { &QUESTIONS[..1] } else { QUESTIONS };
    assert_alike(Topology::Cluster, &[(Event::ReplicaLoads, questions)]).await;
}

/// After each event, the real nodes must come to answer as the model does once it has settled.
async fn assert_alike(topology: Topology, phases: &[Phase]) {
    require_redis_7();
    let kind = match topology {
        Topology::Sentinel => one_replica::Deployment::Sentinel,
        Topology::Cluster => one_replica::Deployment::Cluster(3),
        Topology::Standalone | Topology::Quorum => one_replica::Deployment::Plain,
    };
    let servers = Servers::start(kind, SilentReplica::StaysListed).await;
    let deployment = Deployment {
        release: release_of(servers.master()),
        backlog_ttl: secs(100),
        last_replica: match phases {
            [(Event::ReplicaHides, _), ..] => ReplicaKind::Hidden,
            _ => ReplicaKind::Ordinary,
        },
        ..Deployment::new(topology, 1)
    };
    let expected = on_the_model(async || replies_of_model(deployment, phases).await);

    for ((event, questions), expected) in phases.iter().zip(expected) {
        event.bring_about(&servers).await;
        wait_until(&format!("alike replies after {event:?}"), secs(60), async || {
            let differences = differences(&servers, questions, &expected).await;
            if differences.is_empty() {
                Ok(())
            } else {
                Err(differences)
            }
        })
        .await;
    }
}

/// For each phase, the replies to all its commands.
async fn replies_of_model(deployment: Deployment, phases: &[Phase]) -> Vec<Vec<Value>> {
    let world = RedisWorld::start(deployment, 1);
    let mut all = Vec::new();
    for (event, questions) in phases {
        event.simulate(&world, deployment);
        sleep(match event {
            Event::BacklogsExpire => deployment.backlog_ttl,
            _ => secs(15),
        })
        .await;

        let mut replies = Vec::new();
        for (role, commands) in *questions {
            let address = world.address(0, Entrance::Node(role.node(deployment)));
            let mut stream = world.connect(address.parse().unwrap()).await.unwrap();
            for text in *commands {
                let request = parse(text, RedisWorld::MASTER_NAME).get_packed_command();
                stream.write_all(&request).await.unwrap();

                let mut reply = Vec::with_capacity(1 << 16);
                stream.read_buf(&mut reply).await.unwrap();
                replies.push(redis::parse_redis_value(&reply).unwrap());
            }
        }
        all.push(replies);
    }
    all
}

async fn differences(servers: &Servers, questions: &[Questions], expected: &[Value]) -> Vec<String> {
    let mut expected = expected.iter();
    let mut differences = Vec::new();
    for (role, commands) in questions {
        let mut connection = connect(role.server(servers)).await;
        for (text, expected) in commands.iter().zip(&mut expected) {
            let reply = send(&mut connection, &parse(text, MASTER_NAME)).await;
            let describe = |difference| format!("{text} to the {role:?}: {difference}");
            differences.extend(unmatched(expected, &reply).into_iter().map(describe));
        }
    }
    differences
}

fn parse(text: &str, group: &str) -> Cmd {
    command(text.replace("GROUP", group).split(' '))
}

impl Role {
    const fn node(self, deployment: Deployment) -> NodeId {
        match self {
            Self::Master => 0,
            Self::OtherMaster => 1,
            Self::Replica => deployment.masters().end,
            Self::Sentinel => deployment.sentinels().start,
        }
    }

    fn server(self, servers: &Servers) -> &RedisServer {
        match (self, servers) {
            (Self::Master, _) => servers.master(),
            (Self::Replica, _) => servers.replica(),
            (Self::Sentinel, _) => &servers.sentinels()[0],
            (Self::OtherMaster, Servers::Cluster(cluster)) => cluster.master(1),
            (Self::OtherMaster, Servers::Group(_)) => panic!("only a cluster has another master"),
        }
    }
}

impl Event {
    fn simulate(self, world: &RedisWorld, deployment: Deployment) {
        let [master, other, replica] =
            [Role::Master, Role::OtherMaster, Role::Replica].map(|role| role.node(deployment));
        let restart = Restart {
            loading: secs(60),
            ..Restart::keeping(DataKept::All)
        };
        match self {
            Self::Nothing | Self::BacklogsExpire | Self::ReplicaHides => {}
            Self::ReplicaFreezes => _ = world.begin(Fault::Frozen(replica)),
            Self::ReplicaDies => _ = world.begin(Fault::Down(replica, restart)),
            Self::ReplicaLoads => world.end(world.begin(Fault::Down(replica, restart))),
            Self::ReplicaIsPromoted => world.promote(replica),
            Self::MasterFills => _ = world.begin(Fault::OutOfMemory(master)),
            Self::MasterRefusesWait => _ = world.begin(Fault::Refuses(master, "WAIT")),
            Self::SlotBeginsToMove => world.move_slot(TAG, other, secs(60)),
        }
    }

    async fn bring_about(self, servers: &Servers) {
        let (master, replica) = (servers.master(), servers.replica());
        match (self, servers) {
            (Self::Nothing, _) => {}
            (Self::ReplicaFreezes, _) => Absence::Silent.begin(master, replica).await,
            (Self::ReplicaDies, _) => Absence::Dead.begin(master, replica).await,
            (Self::ReplicaLoads, _) => Absence::Loading.begin(master, replica).await,
            (Self::ReplicaIsPromoted, _) => replica.query(cmd("REPLICAOF").arg(&["NO", "ONE"])).await,
            (Self::BacklogsExpire, _) => {
                for server in [master, replica] {
                    server.set_config("repl-backlog-ttl", "1").await;
                }
            }
            (Self::ReplicaHides, _) => replica.set_config("replica-announced", "no").await,
            (Self::MasterFills, _) => master.set_config("maxmemory", "1").await,
            (Self::MasterRefusesWait, _) => master.query(cmd("ACL").arg(&["SETUSER", "default", "-wait"])).await,
            (Self::SlotBeginsToMove, Servers::Cluster(cluster)) => {
                cluster
                    .begin_move(cluster.slot(TAG).await, master, cluster.master(1))
                    .await;
            }
            (Self::SlotBeginsToMove, Servers::Group(_)) => panic!("only a cluster has slots"),
        }
    }
}
