//! Runs every step of an object as a user with limited permissions.
//!
//! The sequences of steps check no results. They only lead each script through all branches that use another command,
//! key or channel, so that the server's ACL log shows what the user lacks.

use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_testkit::{ServerBuilder, acl_rules};
use redis::Value;
use redis::aio::MultiplexedConnection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::*;
use super::forbidding::Forbidding;
use super::patterns::{channels, keys, specs};
use crate::backend::recipes::samples;
use crate::base::name::Prefix;
use crate::base::owner::OwnerSource;
use crate::base::pattern::Pattern;
use crate::doctor::redis::permissions::{BASE, CONFIRMING, LISTING, ObjectCommands};
use crate::engine::{
    Action, BARRIER, BarrierAction, COUNTING_SEMAPHORE, Cause, Cursor, EntryRequest, FAIR_MUTEX, ForceRelease, IfBusy,
    Inspect, JOB, LATCH, MUTEX, ObjectSpec, Operation, PLAIN_MUTEX, READER, Release, SEMAPHORE, TicketRole, WRITER,
};
use crate::error::Refusal;

/// A caller that joins the queue if the object is busy.
const WAITS: IfBusy = IfBusy {
    entry: Some(EntryRequest { grace_ms: 2_000 }),
    ..IfBusy::GIVE_UP
};

/// The prefix of the names that the user may access.
pub(super) const PREFIX: &str = "shop:";

/// ACL denials: the reason, and the command, key or channel.
pub(super) type Refused = BTreeSet<(String, String)>;

pub(super) struct Trial {
    pub(super) redis: EngineOnRedis,
    needs: &'static ObjectCommands,
    /// Kept open, because a trial sends thousands of commands.
    admin: MultiplexedConnection,
    /// Performs the steps instead of the engine.
    pub(super) forbidding: Option<Forbidding>,
}

impl Trial {
    /// Starts a server whose user has exactly the object's permissions.
    pub(super) async fn of(needs: &'static ObjectCommands) -> Self {
        Self::on(RedisServer::builder(), needs).await
    }

    /// Starts a server on which each step runs with each of its commands forbidden in turn.
    pub(super) async fn forbidding(needs: &'static ObjectCommands) -> Self {
        let mut trial = Self::on(RedisServer::builder().own_clock(), needs).await;
        trial.forbidding = Some(Forbidding::on(&trial.redis.server).await);
        trial
    }

    async fn on(server: ServerBuilder, needs: &'static ObjectCommands) -> Self {
        let server = server.user("u", &rules(needs)).start();
        let url = format!("redis://u:hunter2@{}", server.address());
        Self {
            admin: server.connection().await,
            redis: EngineOnRedis::through(server, &url, |config| config).await,
            needs,
            forbidding: None,
        }
    }

    /// Runs a command as the default user, who has all permissions.
    pub(super) async fn admin(&self, words: &[&str]) -> Value {
        let mut command = redis::cmd(words[0]);
        command
            .arg(&words[1..])
            .query_async(&mut self.admin.clone())
            .await
            .unwrap()
    }

    /// Changes the user's ACL rules.
    pub(super) async fn set_user(&self, rules: &[&str]) {
        let rules = rules.iter().flat_map(|rule| acl_rules(rule));
        let words: Vec<_> = ["ACL", "SETUSER", "u"].into_iter().chain(rules).collect();
        let _: () = self.redis.ask(&words).await;
    }

    pub(super) fn target(&self, kind: &'static ObjectSpec, name: &str) -> Arc<Target> {
        samples::target(kind, Prefix::new(PREFIX).unwrap().name(name).unwrap())
    }

    /// Performs a step and tolerates its failure. Returns whether it was refused for lack of a permission or a script.
    pub(super) async fn step(&self, step: Step) -> bool {
        if let Some(forbidding) = &self.forbidding {
            forbidding.step(&self.redis.server, &step).await;
            return false;
        }

        self.redis.engine.forget_contention();
        match self.redis.perform(step).await {
            Err(StepError {
                cause: Cause::Refused(refusal, text),
                ..
            }) => {
                assert!(!text.contains("hunter2"), "{text}");
                matches!(refusal, Refusal::Permission | Refusal::ScriptMissing)
            }
            _ => false,
        }
    }

    /// Runs the object's steps through every branch that uses another command. Returns the denials.
    pub(super) async fn run_all_steps(&self) -> Refused {
        self.admin(&["FLUSHDB"]).await;
        self.admin(&["ACL", "LOG", "RESET"]).await;

        for kind in specs(&self.needs.object) {
            match kind {
                spec if spec == &LATCH => self.use_latch().await,
                spec if [&SEMAPHORE, &COUNTING_SEMAPHORE].contains(&spec) => self.use_semaphore(kind).await,
                spec if spec == &BARRIER => self.use_barrier().await,
                spec if spec == &JOB => self.use_job().await,
                kind if !kind.kind.has_holders() => {
                    let target = self.target(kind, "sample");
                    for _ in 0..2 {
                        // Skip the inspection, which needs more permissions.
                        for step in samples::steps(&target, &owner()).split_off(1) {
                            self.step(step).await;
                        }
                    }
                }
                kind => {
                    self.use_lock(kind, "shared").await;
                    self.use_special_cases(kind).await;
                }
            }
        }

        // A row without a spec is for inspecting or listing names.
        if specs(&self.needs.object).is_empty() {
            if self.needs.object == LISTING {
                let everything = Pattern::new("*").unwrap();
                let listing = self.redis.engine.list(Cursor::default(), &everything, LIMIT);
                drop(listing.await);
            }
            self.inspect_each_kind().await;
        }

        self.refused().await
    }

    /// Reads the user's denials from the server's ACL log.
    pub(super) async fn refused(&self) -> Refused {
        let log: Vec<BTreeMap<String, Value>> = self.redis.ask(&["ACL", "LOG", "128"]).await;
        let field = |entry: &BTreeMap<String, Value>, name: &str| {
            redis::from_redis_value_ref::<String>(&entry[name])
                .unwrap()
                .to_lowercase()
        };

        log.iter()
            .filter(|entry| field(entry, "username") == "u")
            .map(|entry| (field(entry, "reason"), field(entry, "object")))
            // This command exists since 7.2, and cannot be allowed on older servers. Redis 6 logs no subcommands.
            .filter(|(_, object)| object != "client|setinfo" && object != "client")
            .collect()
    }

    /// Subscribes to `channel`, because scripts skip some messages that have no subscriber.
    async fn listener(&self, channel: &str) -> TcpStream {
        let mut listener = TcpStream::connect(self.redis.server.address()).await.unwrap();
        let subscribe = format!("SUBSCRIBE {channel}\r\n");
        listener.write_all(subscribe.as_bytes()).await.unwrap();
        // Wait for the first byte of the confirmation.
        listener.read_u8().await.unwrap();
        listener
    }

    async fn acquire(&self, target: &Arc<Target>, owner: &Owner, lease_ms: u64, if_busy: IfBusy) {
        self.step(Step::Acquire(Acquire {
            if_busy,
            lease_ms,
            ..asking(target, owner)
        }))
        .await;
    }

    /// Lets callers wait in the ticket queue of a busy object, and leave it.
    async fn queue_up(&self, target: &Arc<Target>) {
        if target.spec == &FAIR_MUTEX {
            return;
        }

        let waiters = [(); 2].map(|()| target.spec.owner_ids.next(&OwnerSource::new(), 1));
        let joining = waiters.iter().map(|id| TicketRole::Joins(samples::ticket(id)));
        for ticket_role in joining.chain([TicketRole::Respects]) {
            self.step(Step::Acquire(Acquire {
                ticket_role,
                ..asking(target, &waiters[0])
            }))
            .await;
        }

        for id in &waiters {
            self.step(samples::return_ticket(target, id)).await;
        }
    }

    async fn renew(&self, target: &Arc<Target>, owner: &Owner, lease_ms: u64) {
        let entry = Renew {
            ttl: NewTtl::AtLeast(lease_ms),
            ..renewing(target, owner)
        };
        self.step(Step::Renew(vec![entry])).await;
    }

    async fn release(&self, target: &Arc<Target>, owner: &Owner) {
        self.step(Step::Release(Release::new(target, owner))).await;
    }

    /// Acquires as `owner` by converting the hold of `from`.
    async fn convert(&self, target: &Arc<Target>, owner: &Owner, from: &Owner) {
        self.step(Step::Acquire(Acquire {
            from: Some(from.clone()),
            ..asking(target, owner)
        }))
        .await;
    }

    async fn force_release(&self, target: &Arc<Target>) {
        let target = Arc::clone(target);
        self.step(Step::ForceRelease(ForceRelease(target))).await;
    }

    /// Acquires, retries, waits, renews and releases, also with other clients' keys present.
    async fn use_lock(&self, kind: &'static ObjectSpec, name: &str) {
        let target = self.target(kind, name);
        let first = owner();
        let second = owner();
        let third = owner();

        // A token ahead of the clock gets an entry in the clock key, and removes the old one.
        self.admin(&["SET", target.peer_token_key(), "4000000000000000"]).await;
        self.admin(&["ZADD", target.clock_key(), "7", "old"]).await;

        // The first owner acquires, and retries with a longer lease. Two others wait twice, and then try once.
        self.acquire(&target, &first, 5_000, WAITS).await;
        self.acquire(&target, &first, 60_000, WAITS).await;
        for if_busy in [WAITS, WAITS, IfBusy::GIVE_UP] {
            self.acquire(&target, &second, 5_000, if_busy).await;
            self.acquire(&target, &third, 5_000, if_busy).await;
        }
        self.queue_up(&target).await;

        // Cover raising the TTL, keeping a longer one, and a lost hold.
        self.renew(&target, &first, 30_000).await;
        self.renew(&target, &first, 1_000).await;
        self.renew(&target, &second, 30_000).await;

        self.release(&target, &owner()).await;
        self.release(&target, &third).await;

        // A fenced mutex hands off to waiters of an ordinary mutex. A queue entry is "<TTL> <tokens> <owner id>".
        let next = owner();
        let queue_entry = format!("1000 1 {}", next.as_str());
        self.admin(&["ZADD", target.queue_key(), "1", &queue_entry]).await;
        let listener = self.listener(&target.process_channel(next.process())).await;
        self.release(&target, &first).await;
        drop(listener);

        self.acquire(&target, &third, 5_000, WAITS).await;
        self.acquire(&target, &second, 5_000, WAITS).await;
        self.release(&target, &second).await;

        self.force_release(&target).await;
        self.force_release(&target).await;
        self.admin(&["DEL", target.key()]).await;

        self.meet_keys_of_other_kinds(&target, &first).await;
    }

    /// Runs a lock's steps while its key is a list, one of two foreign hashes, or a string.
    async fn meet_keys_of_other_kinds(&self, target: &Arc<Target>, owner: &Owner) {
        for words in [
            ["RPUSH", "x"].as_slice(),
            &["HSET", "mode", "other"],
            &["HSET", "stock", "none"],
            &["SET", "x"],
        ] {
            let mut stray = vec![words[0], target.key()];
            stray.extend(&words[1..]);
            self.admin(&["DEL", target.key()]).await;
            self.admin(&stray).await;

            self.acquire(target, owner, 5_000, IfBusy::GIVE_UP).await;
            self.renew(target, owner, 5_000).await;
            self.release(target, owner).await;
            self.force_release(target).await;
        }

        self.admin(&["DEL", target.key()]).await;
    }

    /// Runs the steps that are specific to one kind.
    async fn use_special_cases(&self, kind: &'static ObjectSpec) {
        let target = self.target(kind, "special");
        let first = owner();
        let second = owner();

        match kind {
            spec if [&MUTEX, &PLAIN_MUTEX].contains(&spec) => {
                self.raise_token_and_meet_poller(&target, &first, &second).await;

                let detached = self.target(kind, "detached");
                self.acquire(&detached, &first, 5_000, IfBusy::GIVE_UP).await;
                for step in samples::transfers(&detached, &first) {
                    self.step(step).await;
                }
            }
            spec if spec == &FAIR_MUTEX => self.meet_unusual_fair_waiters(&target, &first, &second).await,
            spec if spec == &READER => self.mix_readers_and_writers(&target, &first, &second).await,
            _ => {}
        }
    }

    async fn raise_token_and_meet_poller(&self, target: &Arc<Target>, first: &Owner, second: &Owner) {
        // Uncontended, with a token from a quorum that is near the clock and one that is far ahead.
        self.acquire(target, first, 5_000, IfBusy::GIVE_UP).await;
        for token in [7, 1 << 52] {
            let raise = Operation::new(
                target,
                Action::RaiseToken {
                    token,
                    granted_at_us: 7,
                },
                first,
            );
            self.step(Step::Operate(raise)).await;
        }
        self.release(target, first).await;

        // A release that meets a poller.
        self.acquire(target, first, 5_000, IfBusy::GIVE_UP).await;
        let polling = Acquire {
            if_busy: IfBusy {
                polls_for_ms: Some(1_000),
                ..IfBusy::GIVE_UP
            },
            ..asking(target, second)
        };
        self.step(polling.into()).await;
        self.release(target, first).await;
    }

    async fn meet_unusual_fair_waiters(&self, target: &Arc<Target>, first: &Owner, second: &Owner) {
        // A waiter that accepts a hand-off, and whose timeout was evicted.
        let waiter = OwnerSource::new().next().accepting_handoff(1_000);
        self.acquire(target, second, 60_000, IfBusy::GIVE_UP).await;
        self.admin(&["RPUSH", target.fair_queue_key(), waiter.as_str()]).await;
        self.acquire(target, &waiter, 5_000, WAITS).await;
        self.release(target, second).await;
        self.release(target, &waiter).await;

        // A dead waiter ahead, and one that is not the head while the lock is free.
        self.admin(&["RPUSH", target.fair_queue_key(), "dead:1", "alive:2"])
            .await;
        self.admin(&["ZADD", &target.timeout_key(), "1", "dead:1"]).await;
        self.admin(&["ZADD", &target.timeout_key(), "9000000000000", "alive:2"])
            .await;
        self.acquire(target, first, 5_000, WAITS).await;
        self.acquire(target, first, 5_000, WAITS).await;
    }

    async fn mix_readers_and_writers(&self, target: &Arc<Target>, first: &Owner, second: &Owner) {
        let writing = self.target(&WRITER, "special");

        // Two readers hold the lock. A writer then asks, and after it a third reader.
        self.acquire(target, first, 5_000, WAITS).await;
        self.acquire(target, second, 9_000, WAITS).await;
        self.acquire(&writing, &owner(), 5_000, WAITS).await;
        self.acquire(target, &owner(), 5_000, WAITS).await;

        // The remaining reader converts its hold to a write hold, and back.
        self.release(target, second).await;
        self.convert(&writing, second, first).await;
        self.acquire(target, &owner(), 5_000, WAITS).await;
        self.convert(target, first, second).await;
        self.release(target, first).await;
    }

    async fn use_latch(&self) {
        let target = self.target(&LATCH, "latch");
        let act = async |action| {
            let operation = Operation::new(&target, action, &owner());
            self.step(Step::Operate(operation)).await
        };

        // The latch ends once by reaching zero, and once by its removal.
        for last in [Action::CountDown, Action::RemoveLatch] {
            for action in [
                Action::SetCount(2),
                Action::CountDown,
                Action::Count,
                Action::AwaitLatch { since: None },
                last,
                Action::AwaitLatch { since: Some(5) },
            ] {
                act(action).await;
            }
        }

        // A key of another kind.
        self.admin(&["DEL", target.key()]).await;
        self.admin(&["HSET", target.key(), "mode", "read"]).await;
        act(Action::SetCount(2)).await;
        self.admin(&["DEL", target.key()]).await;
    }

    async fn use_job(&self) {
        let target = self.target(&JOB, "job");
        for _ in 0..2 {
            for action in samples::operations(&JOB) {
                self.step(Step::Operate(Operation::new(&target, action, &owner())))
                    .await;
            }
            self.force_release(&target).await;

            // The second round finds a key of another kind.
            self.admin(&["DEL", &target.mark_key()]).await;
            self.admin(&["HSET", &target.mark_key(), "mode", "read"]).await;
        }
        self.admin(&["DEL", &target.mark_key()]).await;
    }

    async fn use_barrier(&self) {
        let target = self.target(&BARRIER, "barrier");
        let act = async |action, idempotency_key: &Owner| {
            let operation = Operation::new(&target, Action::Barrier(action), idempotency_key);
            self.step(Step::Operate(operation)).await
        };
        let parties = 2;
        let lease_ms = 9_000;

        // Both parties arrive. The second then opens the barrier in one round, and leaves it in the other.
        for last in [BarrierAction::Open { lease_ms }, BarrierAction::Leave { lease_ms }] {
            let first = owner();
            let second = owner();
            for (lease_ms, acts, party) in [(5_000, false, &first), (9_000, true, &second)] {
                act(
                    BarrierAction::Arrive {
                        parties,
                        lease_ms,
                        acts,
                    },
                    party,
                )
                .await;
                act(BarrierAction::Heartbeat { lease_ms: 60_000 }, party).await;
            }

            act(BarrierAction::Query, &owner()).await;
            act(last, &second).await;
            act(BarrierAction::Heartbeat { lease_ms: 60_000 }, &first).await;
        }

        act(BarrierAction::Leave { lease_ms }, &owner()).await;
        act(BarrierAction::Reset { parties }, &owner()).await;

        // A key of another kind.
        self.admin(&["DEL", target.key()]).await;
        self.admin(&["HSET", target.key(), "mode", "read"]).await;
        act(BarrierAction::Query, &owner()).await;
        self.admin(&["DEL", target.key()]).await;
    }

    async fn use_semaphore(&self, kind: &'static ObjectSpec) {
        let target = self.target(kind, "semaphore");
        let act = async |action| {
            let operation = Operation::new(&target, action, &owner());
            self.step(Step::Operate(operation)).await
        };
        let new_owner = || match kind {
            spec if spec == &SEMAPHORE => OwnerSource::new().next_permits(1),
            _ => owner(),
        };
        let first = new_owner();
        let second = new_owner();

        for life_ms in [None, Some(60_000)] {
            act(Action::TrySetPermits { permits: 2, life_ms }).await;
            act(Action::SetPermits(3)).await;
            act(Action::CountPermits).await;

            for owner in [&first, &second, &first] {
                self.acquire(&target, owner, 50_000, WAITS).await;
            }
            if kind == &SEMAPHORE {
                self.renew(&target, &first, 60_000).await;
                self.renew(&target, &first, 1_000).await;
            }

            act(Action::DeclarePermits(4)).await;
            act(Action::SetPermits(1)).await;
            self.queue_up(&target).await;
            self.release(&target, &first).await;
            self.release(&target, &first).await;

            for permits in [5, -1] {
                act(Action::AddPermits {
                    permits,
                    if_there: false,
                })
                .await;
            }

            // One expired permit, and one without an expiry.
            let ends = target.permits_key();
            self.admin(&["ZADD", &ends, "1", "dead", "922337203685477", "java"])
                .await;
            act(Action::CountPermits).await;
            self.acquire(&target, &new_owner(), 50_000, WAITS).await;
            self.admin(&["ZADD", &ends, "1", "dead"]).await;
            self.release(&target, &second).await;

            act(Action::DrainPermits).await;
            self.acquire(&target, &new_owner(), 50_000, WAITS).await;
            act(Action::RemovePermits).await;
            act(Action::RemovePermits).await;
            self.admin(&["DEL", target.key(), &ends]).await;
        }

        // A key of another kind.
        self.admin(&["HSET", target.key(), "mode", "read"]).await;
        act(Action::CountPermits).await;
        act(Action::TrySetPermits {
            permits: 2,
            life_ms: None,
        })
        .await;
        self.admin(&["DEL", target.key()]).await;
    }

    /// Inspects a mutex, a read-write lock, a string and a number, each without and with a fair queue.
    async fn inspect_each_kind(&self) {
        let name = Name::new(&format!("{PREFIX}seen")).unwrap();
        let target = self.target(&FAIR_MUTEX, "seen");

        for words in [
            ["HSET", "u:1", "1"].as_slice(),
            &["HSET", "mode", "read", "u:1", "1"],
            &["SET", "u:1"],
            &["SET", "3"],
        ] {
            let mut command = vec![words[0], name.as_str()];
            command.extend(&words[1..]);
            self.admin(&["DEL", name.as_str()]).await;
            self.admin(&command).await;
            self.admin(&["ZADD", &target.permits_key(), "1", "id"]).await;
            self.admin(&["ZADD", target.queue_key(), "1", "1000 1 u:3"]).await;

            self.step(Step::Inspect(Inspect::of(name.clone()))).await;
            self.admin(&["RPUSH", target.fair_queue_key(), "u:2"]).await;
            self.step(Step::Inspect(Inspect::of(name.clone()))).await;
            self.admin(&["DEL", target.fair_queue_key()]).await;
        }
    }
}

/// The guide's ACL rules, optionally without one key pattern or channel pattern.
pub(super) fn rules_without(needs: &ObjectCommands, key: Option<&str>, channel: Option<&str>) -> String {
    let base = BASE.iter().flat_map(|(_, commands)| *commands).copied();
    let commands: Vec<_> = base
        .chain(CONFIRMING.iter().copied())
        .chain(needs.commands.iter().map(String::as_str))
        .map(|command| format!("+{command}"))
        .collect();

    let patterns = |sign: char, starts: BTreeSet<String>, without: Option<&str>| {
        let kept = starts.iter().filter(|start| Some(&***start) != without);
        kept.map(|start| format!("{sign}{start}{PREFIX}*"))
            .collect::<Vec<_>>()
            .join(" ")
    };

    format!(
        "on >hunter2 resetkeys ~lockkeeper_probe:* {} resetchannels {} -@all {}",
        patterns('~', keys(&needs.object), key),
        patterns('&', channels(&needs.object), channel),
        commands.join(" ")
    )
}

pub(super) fn rules(needs: &ObjectCommands) -> String {
    rules_without(needs, None, None)
}
