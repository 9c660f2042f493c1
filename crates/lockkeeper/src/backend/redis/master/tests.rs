//! The cases of [`MasterRule`](super::rule::MasterRule), and of the memory of former masters on which it rests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use super::rule::Rejection::{LedBack, Stranger, Superseded, Unordered};
use super::rule::{Admission, Contact, MasterRule, Rejection};
use super::run::ReportedRun;
use super::standoff::Rivalry;
use super::{Change, CurrentMaster};
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::reply::Role;
use crate::base::clock::{Clock, Moment, SystemClock};

use self::Event::{Demoted, Meets, Rival, Silent, Waits};

const JOIN: Admission = Admission::Join;
const MOVE: Admission = Admission::Change(Change::Move { lookups: 1 });
const RESTART: Admission = Admission::Change(Change::Restart);

const fn reject(rejection: Rejection) -> Admission {
    Admission::Reject(rejection)
}

/// A run of a server. The first letter of its id is its address.
#[derive(Clone, Copy)]
struct Server {
    id: &'static str,
    role: Role,
    uptime: u64,
    history: &'static str,
    former_history: &'static str,
    /// `None` before Redis 7.
    input_bytes: Option<u32>,
    /// Where the former history ends, and where the backlog begins.
    offsets: [u32; 2],
}

/// The keeper's first master.
const A: Server = Server {
    id: "a",
    role: Role::Master,
    uptime: 1_000,
    history: "A",
    former_history: "0",
    input_bytes: Some(0),
    offsets: [0, 1],
};

const UNRELATED: Server = Server {
    id: "b",
    history: "B",
    ..A
};
const YOUNG: Server = Server { uptime: 3, ..UNRELATED };
const REPLICA: Server = Server {
    id: "b",
    role: Role::Replica,
    input_bytes: Some(9),
    ..A
};
const PROMOTED: Server = Server {
    former_history: "A",
    input_bytes: Some(9),
    offsets: [50, 1],
    ..UNRELATED
};
const AFTER_RESET: Server = Server {
    input_bytes: Some(0),
    ..PROMOTED
};
const FROM_SNAPSHOT: Server = Server {
    offsets: [50, 50],
    ..AFTER_RESET
};
const SIBLING: Server = Server {
    id: "c",
    history: "C",
    ..PROMOTED
};
const GRANDCHILD: Server = Server {
    former_history: "B",
    ..SIBLING
};
const A_RESTARTED: Server = Server {
    id: "a2",
    history: "A2",
    uptime: 3,
    ..A
};
const A_WITH_NEW_ID: Server = Server { history: "A2", ..A };

#[derive(Clone, Copy)]
enum Event {
    /// The keeper meets a server while the name lists these addresses.
    Meets(Server, &'static str),
    Waits(u64),
    Silent,
    Demoted,
    /// A comparison shows that the server has other data.
    Rival(Server),
}

const fn on_redis_6(server: Server, offsets: [u32; 2]) -> Server {
    Server {
        input_bytes: None,
        offsets,
        ..server
    }
}

const MOVED: Event = Meets(PROMOTED, "b");

/// What happens after the keeper has joined [`A`], and the admission of the last server that it meets.
#[rustfmt::skip]
const CASES: &[(&str, &[Event], Admission)] = &[
    ("the same run", &[Meets(A, "a")], JOIN),
    ("a restart", &[Meets(A_RESTARTED, "a")], RESTART),
    ("a proxy's new id", &[Meets(Server { id: "a2", ..A }, "a")], JOIN),
    ("a replica", &[Meets(REPLICA, "ab")], JOIN),
    ("unlisted", &[Meets(PROMOTED, "a")], reject(Stranger)),
    ("unrelated, instead", &[Meets(UNRELATED, "b")], reject(Stranger)),
    ("unrelated, beside", &[Meets(UNRELATED, "ab")], reject(Unordered)),
    ("young, instead of a silent one", &[Silent, Meets(YOUNG, "b")], RESTART),
    ("beside a silent one", &[Silent, Waits(14), Silent, Meets(UNRELATED, "ab")], reject(Unordered)),
    ("beside a gone one", &[Silent, Waits(15), Silent, Meets(UNRELATED, "ab")], MOVE),
    ("beside a demoted one", &[Demoted, Meets(UNRELATED, "ab")], MOVE),
    // Evidence of a promotion.
    ("promoted, beside", &[Meets(PROMOTED, "ab")], MOVE),
    ("promoted right after its copy", &[Meets(Server { offsets: [50, 50], ..PROMOTED }, "ab")], MOVE),
    ("from a snapshot", &[Meets(FROM_SNAPSHOT, "ab")], reject(Unordered)),
    ("from a snapshot, after many writes", &[Meets(Server { offsets: [50, 900], ..FROM_SNAPSHOT }, "ab")], reject(Unordered)),
    ("Redis 6, promoted", &[Meets(on_redis_6(PROMOTED, [50, 1]), "ab")], MOVE),
    ("Redis 6, from a snapshot", &[Meets(on_redis_6(PROMOTED, [50, 50]), "ab")], reject(Unordered)),
    ("Redis 6, from a first copy", &[Meets(on_redis_6(PROMOTED, [1, 1]), "ab")], reject(Unordered)),
    ("reset before the promotion", &[Meets(REPLICA, "ab"), Meets(AFTER_RESET, "ab")], MOVE),
    ("reset after the move", &[MOVED, Meets(AFTER_RESET, "b"), Meets(A, "ab")], reject(Superseded)),
    // A master that has just started.
    ("a newcomer", &[Waits(5), Meets(YOUNG, "ab")], reject(Stranger)),
    ("perhaps there first", &[Waits(3), Meets(YOUNG, "ab")], reject(Unordered)),
    ("a minute old", &[Waits(99), Meets(Server { uptime: 60, ..YOUNG }, "ab")], reject(Unordered)),
    ("young, after one failure", &[Waits(5), Silent, Meets(YOUNG, "ab")], reject(Stranger)),
    ("young, beside a silent one", &[Waits(5), Silent, Waits(2), Silent, Meets(YOUNG, "ab")], reject(Unordered)),
    ("a rival that restarts", &[Rival(UNRELATED), Waits(5), Meets(YOUNG, "ab")], reject(Unordered)),
    ("the old master returns", &[MOVED, Waits(5), Meets(A_RESTARTED, "ab")], reject(Stranger)),
    // Former masters.
    ("the predecessor, instead", &[MOVED, Meets(A, "a")], reject(LedBack)),
    ("the predecessor has restarted", &[MOVED, Meets(A_RESTARTED, "a")], reject(LedBack)),
    ("its address, much later", &[MOVED, Waits(301), Meets(A_RESTARTED, "a")], reject(Stranger)),
    ("its backlog has expired", &[MOVED, Waits(2), Meets(A_WITH_NEW_ID, "ab")], reject(Superseded)),
    ("its id has changed unseen", &[MOVED, Waits(31), Meets(A_WITH_NEW_ID, "ab")], reject(Unordered)),
    ("it has been a replica", &[MOVED, Meets(Server { role: Role::Replica, ..A }, "ab"), Meets(A_WITH_NEW_ID, "ab")], reject(Unordered)),
    ("two promotions", &[MOVED, Meets(GRANDCHILD, "c"), Meets(A, "ac")], reject(Superseded)),
    ("a sibling", &[MOVED, Meets(SIBLING, "bc")], reject(Unordered)),
    ("the successor has restarted", &[MOVED, Waits(9), Meets(Server { id: "b2", ..YOUNG }, "b"), Meets(A, "ab")], reject(Unordered)),
    ("left without a promotion", &[Demoted, Meets(UNRELATED, "b"), Meets(A, "a")], reject(LedBack)),
];

fn address(letter: char) -> SocketAddr {
    ([127, 0, 0, 1], u16::try_from(letter).unwrap()).into()
}

impl Server {
    fn contact(self, listed: &[SocketAddr]) -> Contact<'_> {
        let [end, start] = self.offsets;
        let input = (self.input_bytes).map(|bytes| format!("total_net_repl_input_bytes:{bytes}"));
        let lines = [
            format!("run_id:{}\r\nuptime_in_seconds:{}", self.id, self.uptime),
            format!(
                "master_replid:{}\r\nmaster_replid2:{}",
                self.history, self.former_history
            ),
            format!("second_repl_offset:{end}\r\nrepl_backlog_first_byte_offset:{start}"),
            input.unwrap_or_default(),
        ];

        let info = Value::BulkString(lines.join("\r\n").into());
        Contact {
            address: self.id.chars().next().map(address),
            listed,
            role: self.role,
            run: Ok(ReportedRun::parse([&info; 3]).unwrap()),
        }
    }
}

#[test]
fn each_master_is_judged_as_the_table_says() {
    for (case, events, expected) in CASES {
        let (mut rule, mut now) = (MasterRule::new(true), Moment::ZERO);
        let mut admission = rule.admit(&A.contact(&[address('a')]), None, now);

        for event in *events {
            match *event {
                Meets(server, listed) => {
                    let listed: Vec<_> = listed.chars().map(address).collect();
                    admission = rule.admit(&server.contact(&listed), None, now);
                }
                Waits(seconds) => now = now.plus(Duration::from_secs(seconds)),
                Silent => rule.note_silence(now),
                Demoted => _ = rule.demote(),
                Rival(server) => rule.note_rivalry(&server.contact(&[]), Some(Rivalry::OtherData), now),
            }
        }
        assert_eq!(admission, *expected, "{case}");
    }
}

/// An uptime in whole seconds can be up to a second too long.
#[test]
fn a_node_that_may_have_started_after_the_first_contact_has_restarted() {
    for (uptime, known_for_ms, expected) in [
        (0, 0, RESTART),
        (1, 0, JOIN),
        (1, 10, RESTART),
        (6, 5_000, JOIN),
        (60, 99_000, JOIN),
    ] {
        let (contact, known_for) = (Server { uptime, ..A }.contact(&[]), Duration::from_millis(known_for_ms));
        let admission = MasterRule::new(false).admit(&contact, Some(known_for), Moment::ZERO);
        assert_eq!(admission, expected, "{uptime} {known_for:?}");
    }
}

/// The proxy leads to an unrelated master, which looks like a change of its own id, and keeps the old connections.
#[test]
fn the_report_of_another_run_behind_a_proxy_does_not_hide_a_promotion() {
    let config = RedisConfig::from_url("redis://127.0.0.1").unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let current = CurrentMaster::new(&config, &clock, Arc::default());
    let admit = |server: Server| current.admit(&current.get(), &server.contact(&[])).unwrap().number;
    assert_eq!([A, UNRELATED].map(admit), [0, 0]);

    current.note_history(Some(&A.id.into()), &Value::BulkString("master_replid:C".into()));

    assert_eq!(admit(Server { id: A.id, ..GRANDCHILD }), 1);
}
