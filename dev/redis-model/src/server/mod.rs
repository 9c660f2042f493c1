//! Serves the requests of one connection, in the order in which Redis checks them.

mod info;

use std::time::Duration;

use crate::address::{NodeId, ProcessId};
use crate::data::{Bytes, Circumstances, integer, lua};
use crate::deployment::Release;
use crate::fault::Fault;
use crate::history::{Request, Write, begins_with};
use crate::network::Connection;
use crate::resp::{Reply, take_request};
use crate::world::{Step, World};

/// The commands that a server answers while it loads its data.
const WHILE_LOADING: [&str; 13] = [
    "HELLO",
    "CLIENT",
    "CONFIG",
    "INFO",
    "ROLE",
    "TIME",
    "PUBLISH",
    "SPUBLISH",
    "PUBSUB",
    "SUBSCRIBE",
    "UNSUBSCRIBE",
    "SSUBSCRIBE",
    "SUNSUBSCRIBE",
];

/// The node's end of a connection.
pub(crate) struct Session {
    /// The bytes that have arrived, and have not been served yet.
    pub(crate) input: Vec<u8>,
    name: String,
    /// The offset that a replica needs to be counted by this connection's `WAIT`.
    awaited_offset: u64,
    pub(crate) blocked: Option<BlockedWait>,
    /// Whether the previous command was `ASKING`.
    is_asking: bool,
    subscriptions: usize,
    last_request: Duration,
}

pub(crate) struct BlockedWait {
    words: Vec<Bytes>,
    replicas: usize,
    until: Duration,
}

/// Who has sent a request, and to whom.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) connection: usize,
    pub(crate) process: ProcessId,
    pub(crate) node: NodeId,
}

impl Session {
    pub(crate) const fn new(now: Duration) -> Self {
        Self {
            input: Vec::new(),
            name: String::new(),
            awaited_offset: 0,
            blocked: None,
            is_asking: false,
            subscriptions: 0,
            last_request: now,
        }
    }

    pub(crate) const fn is_subscriber(&self) -> bool {
        self.subscriptions > 0
    }

    /// `None` for a connection that the server's `timeout` spares.
    pub(crate) fn idle_since(&self) -> Option<Duration> {
        (!self.is_subscriber() && self.blocked.is_none()).then_some(self.last_request)
    }
}

impl World {
    /// Answers the requests that have arrived, up to a `WAIT` that blocks.
    pub(crate) fn serve(&mut self, connection: usize) {
        let Connection { process, node, .. } = *self.connection(connection);
        let caller = Caller {
            connection,
            process,
            node,
        };

        while self.connection(connection).session.is_some() && self.end_wait(caller) {
            let now = self.now;
            let session = self.session(caller);
            let Some(words) = take_request(&mut session.input) else {
                return;
            };
            session.last_request = now;

            match self.refusal(caller, &words) {
                Some(error) => self.reply(caller, words, Reply::Error(error)),
                None if begins_with(&words, "WAIT") => self.begin_wait(caller, words),
                None => {
                    let reply = self.answer(caller, &words);
                    self.reply(caller, words, reply);
                }
            }
        }
    }

    fn session(&mut self, caller: Caller) -> &mut Session {
        self.connection(caller.connection).session.as_mut().expect("it is open")
    }

    fn reply(&mut self, caller: Caller, words: Vec<Bytes>, reply: Reply) {
        self.send_to_client(caller.connection, &reply);
        self.history.requests.push(Request {
            time: self.now,
            process: caller.process,
            connection: caller.connection,
            node: caller.node,
            words,
            reply,
        });
    }

    /// The error with which the node refuses a command before it runs.
    fn refusal(&mut self, caller: Caller, words: &[Bytes]) -> Option<String> {
        let is_asking = std::mem::replace(&mut self.session(caller).is_asking, begins_with(words, "ASKING"));
        let denied = self.faults().find_map(|fault| match *fault {
            Fault::Refuses(node, command) if node == caller.node && begins_with(words, command) => Some(command),
            _ => None,
        });
        if let Some(command) = denied {
            let command = command.to_lowercase().replace(' ', "|");
            return Some(format!(
                "NOPERM this user has no permissions to run the '{command}' command"
            ));
        }

        let key = String::from_utf8_lossy(words.get(1).map_or(&[], Vec::as_slice));
        let forbids_key = |fault: &Fault| matches!(*fault, Fault::ForbidsKeys(node, text) if node == caller.node && key.contains(text));
        if self.faults().any(forbids_key) {
            return Some("NOPERM No permissions to access a key".to_owned());
        }

        let circumstances = Circumstances {
            unix_time: self.unix_time(),
            is_replica: !self.is_master(caller.node),
            is_full: self.has_fault(&Fault::OutOfMemory(caller.node)),
        };
        self.nodes[caller.node].database.circumstances = circumstances;

        let works_while_loading = WHILE_LOADING.iter().any(|command| begins_with(words, command))
            || (self.deployment.release == Release::Redis72 && begins_with(words, "CLUSTER SLOTS"));
        if let Some(redirect) = self.redirect(caller, words, is_asking) {
            Some(redirect)
        } else if self.is_loading(caller.node) && !works_while_loading {
            Some("LOADING Redis is loading the dataset in memory".to_owned())
        } else if circumstances.is_replica && begins_with(words, "WAIT") {
            Some("ERR WAIT cannot be used with replica instances.".to_owned())
        } else {
            None
        }
    }

    fn answer(&mut self, caller: Caller, words: &[Bytes]) -> Reply {
        let node = caller.node;
        let text = |index: usize| words.get(index).map_or("", |word| str::from_utf8(word).unwrap_or(""));
        if self.deployment.release == Release::Redis70 {
            self.session(caller).awaited_offset = self.nodes[node].replication.offset;
        }

        match (text(0), text(1)) {
            ("PING", _) => Reply::Status("PONG".to_owned()),
            ("ASKING", _) => Reply::ok(),
            ("HELLO", _) => self.hello(node),
            ("INFO", section) => self.info(caller, section),
            ("ROLE", _) => self.role(caller),
            ("CONFIG", "GET") => Reply::Map(Vec::new()),
            ("CLIENT", "SETINFO") if self.deployment.release == Release::Redis70 => {
                Reply::error("ERR unknown subcommand 'SETINFO'. Try CLIENT HELP.")
            }
            ("CLIENT", "SETINFO") => Reply::ok(),
            ("CLIENT", "SETNAME") => {
                text(2).clone_into(&mut self.session(caller).name);
                Reply::ok()
            }
            ("CLIENT", "LIST") => self.client_list(node),
            ("SUBSCRIBE" | "SSUBSCRIBE", _) => self.subscribe(caller, &words[0], &words[1]),
            ("UNSUBSCRIBE" | "SUNSUBSCRIBE", _) => self.unsubscribe(caller.connection, &words[0], &words[1]),
            ("SENTINEL", question) => self.answer_as_sentinel(caller, question),
            ("CLUSTER", question) => self.answer_as_member(caller, question, text(2)),
            ("SCRIPT", "LOAD") => Reply::bulk(self.load_script(node, &words[2])),
            ("EVAL", _) => {
                let hash = self.load_script(node, &words[1]);
                self.run_script(caller, &hash, &words[2..])
            }
            ("EVALSHA", hash) if self.nodes[node].scripts.contains(hash) => self.run_script(caller, hash, &words[2..]),
            ("EVALSHA", _) => Reply::error("NOSCRIPT No matching script. Please use EVAL."),
            _ => {
                let reply = self.nodes[node].database.execute(words);
                self.commit(caller);
                reply
            }
        }
    }

    fn load_script(&mut self, node: NodeId, source: &[u8]) -> String {
        let hash = lua::load(source);
        self.nodes[node].scripts.insert(hash.clone());
        hash
    }

    /// `words` are the number of keys, the keys and the arguments.
    fn run_script(&mut self, caller: Caller, hash: &str, words: &[Bytes]) -> Reply {
        let (keys, arguments) = words[1..].split_at(count(&words[0]));
        let reply = lua::evaluate(&mut self.nodes[caller.node].database, hash, keys, arguments);
        self.commit(caller);
        reply
    }

    /// Passes what a command has done on to the subscribers and the replicas.
    fn commit(&mut self, caller: Caller) {
        let node = caller.node;
        let (changes, effects) = self.nodes[node].database.take_effects();
        for (subscriber, push) in &effects.pushes {
            self.send_to_client(*subscriber, push);
        }

        // A cluster sends its messages over its own bus.
        let replicates_message = effects.has_published && self.nodes[node].member.is_none();
        if !self.is_master(node) || (changes.is_empty() && !replicates_message) {
            return;
        }

        self.session(caller).awaited_offset = self.replicate(node, &changes);
        if !changes.is_empty() {
            let (time, process) = (self.now, caller.process);
            self.history.writes.push(Write {
                time,
                node,
                process,
                changes,
            });
            self.announce(Step::Write);
        }
    }

    fn subscribe(&mut self, caller: Caller, command: &[u8], channel: &[u8]) -> Reply {
        let subscribers = self.nodes[caller.node].database.channels.entry(channel.to_vec());
        let is_new = subscribers.or_default().insert(caller.connection);
        let session = self.session(caller);
        session.subscriptions += usize::from(is_new);
        confirmation(command, channel, session.subscriptions)
    }

    pub(crate) fn unsubscribe(&mut self, connection: usize, command: &[u8], channel: &[u8]) -> Reply {
        let node = self.connection(connection).node;
        let subscribers = self.nodes[node].database.channels.get_mut(channel);
        let was_subscribed = subscribers.is_some_and(|subscribers| subscribers.remove(&connection));
        let session = self.connection(connection).session.as_mut().expect("it is open");
        session.subscriptions -= usize::from(was_subscribed);
        confirmation(command, channel, session.subscriptions)
    }

    fn begin_wait(&mut self, caller: Caller, words: Vec<Bytes>) {
        let replicas = count(&words[1]);
        let timeout = Duration::from_millis(count(&words[2]) as u64);
        let until = self.now + timeout;
        self.session(caller).blocked = Some(BlockedWait { words, replicas, until });

        if !self.end_wait(caller) {
            self.request_acknowledgements(caller.node);
            self.after(timeout, move |world| world.flow(caller.connection));
            self.announce(Step::Wait);
        }
    }

    /// Answers the connection's `WAIT` if it is over. Returns whether the connection is free for its next request.
    fn end_wait(&mut self, caller: Caller) -> bool {
        let now = self.now;
        let offset = self.session(caller).awaited_offset;
        let confirmed = self.nodes[caller.node].replication.replicas_with(offset);
        let is_master = self.is_master(caller.node);

        let blocked = &mut self.session(caller).blocked;
        let Some(wait) = blocked.take_if(|wait| confirmed >= wait.replicas || now >= wait.until || !is_master) else {
            return blocked.is_none();
        };
        if is_master {
            self.reply(caller, wait.words, Reply::integer(confirmed));
            return true;
        }

        let error = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
        self.reply(caller, wait.words, Reply::error(error));
        self.close(caller.connection);
        false
    }

    /// Lets each blocked `WAIT` of a node look again.
    pub(crate) fn wake_waits(&mut self, node: NodeId) {
        for connection in self.connections_of(node, |session| session.blocked.is_some()) {
            self.after(Duration::ZERO, move |world| world.flow(connection));
        }
    }
}

pub(crate) fn count(word: &[u8]) -> usize {
    let count = integer(word).ok().and_then(|count| count.try_into().ok());
    count.expect("a count")
}

fn confirmation(command: &[u8], channel: &[u8], subscriptions: usize) -> Reply {
    let kind = Reply::Bulk(command.to_ascii_lowercase());
    Reply::Push(vec![kind, Reply::Bulk(channel.to_vec()), Reply::integer(subscriptions)])
}
