//! The connections between clients and nodes.
//!
//! As in TCP, bytes arrive in order or not at all. Those that a partition has dropped arrive soon after its end.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::task::Waker;
use std::time::Duration;

use crate::address::{NodeId, ProcessId};
use crate::fault::{Fault, Host, Path};
use crate::resp::Reply;
use crate::server::Session;
use crate::world::{Step, World};

const DEFAULT_LATENCY: Duration = Duration::from_millis(1);

/// After how long a client's kernel gives up on a peer that acknowledges nothing. Lockkeeper sets that time.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(4);

/// Bytes that are on their way, or `None` for the end of the stream.
struct Segment {
    arrives: Duration,
    bytes: Option<Vec<u8>>,
}

pub(crate) struct Connection {
    pub(crate) process: ProcessId,
    pub(crate) node: NodeId,
    pub(crate) client: ClientEnd,
    /// `None` once the node has closed its end, or crashed.
    pub(crate) session: Option<Session>,
    to_server: VecDeque<Segment>,
    to_client: VecDeque<Segment>,
    /// Whether something in the middle acknowledges all packets, and passes none on.
    is_silent: bool,
    /// Since when packets are being dropped.
    dropping_since: Option<Duration>,
}

#[derive(Default)]
pub(crate) struct ClientEnd {
    pub(crate) received: Vec<u8>,
    pub(crate) reader: Option<Waker>,
    pub(crate) error: Option<ErrorKind>,
    pub(crate) is_dropped: bool,
}

impl ClientEnd {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn fail(&mut self, error: ErrorKind) {
        self.error.get_or_insert(error);
        self.wake();
    }
}

impl World {
    pub(crate) fn latency(&self, process: ProcessId, node: NodeId) -> Duration {
        self.latencies.get(&(process, node)).copied().unwrap_or(DEFAULT_LATENCY)
    }

    pub(crate) fn connection(&mut self, id: usize) -> &mut Connection {
        self.connections.get_mut(&id).expect("one end has the connection")
    }

    pub(crate) fn accept(&mut self, process: ProcessId, node: NodeId) -> usize {
        let id = self.opened_connections;
        self.opened_connections += 1;
        let connection = Connection {
            process,
            node,
            client: ClientEnd::default(),
            session: Some(Session::new(self.now)),
            to_server: VecDeque::new(),
            to_client: VecDeque::new(),
            is_silent: false,
            dropping_since: None,
        };
        self.connections.insert(id, connection);

        if self.has_fault(&Fault::OutOfConnections(node)) {
            self.send_to_client(id, &Reply::error("ERR max number of clients reached"));
            self.close(id);
        }
        self.announce(Step::Accept);
        id
    }

    pub(crate) fn send_to_server(&mut self, id: usize, bytes: Option<Vec<u8>>) {
        let arrives = self.schedule_arrival(id);
        self.connection(id).to_server.push_back(Segment { arrives, bytes });
    }

    pub(crate) fn send_to_client(&mut self, id: usize, reply: &Reply) {
        let arrives = self.schedule_arrival(id);
        let bytes = Some(reply.encode());
        self.connection(id).to_client.push_back(Segment { arrives, bytes });
    }

    /// Closes the node's end of a connection.
    pub(crate) fn close(&mut self, id: usize) {
        let connection = self.connection(id);
        if connection.session.take().is_none() {
            return;
        }

        let node = connection.node;
        self.nodes[node].database.unsubscribe_all(id);
        let arrives = self.schedule_arrival(id);
        self.connection(id)
            .to_client
            .push_back(Segment { arrives, bytes: None });
    }

    /// The open connections of a node.
    pub(crate) fn connections_of(&self, node: NodeId, is_wanted: impl Fn(&Session) -> bool) -> Vec<usize> {
        let connections = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.node == node);
        let wanted = connections.filter(|(_, connection)| connection.session.as_ref().is_some_and(&is_wanted));
        wanted.map(|(id, _)| *id).collect()
    }

    pub(crate) fn close_connections(&mut self, node: NodeId, is_wanted: impl Fn(&Session) -> bool) {
        for id in self.connections_of(node, is_wanted) {
            self.close(id);
        }
    }

    /// Silences the node's connections to one process, or to all.
    pub(crate) fn silence_connections(&mut self, node: NodeId, process: Option<ProcessId>) {
        for connection in self.connections.values_mut() {
            connection.is_silent |= connection.node == node && process.is_none_or(|one| one == connection.process);
        }
    }

    /// Lets each connection notice the current faults.
    pub(crate) fn resume_connections(&mut self) {
        let ids: Vec<_> = self.connections.keys().copied().collect();
        for id in ids {
            // A retransmission takes a while.
            let is_stalled = self.connection(id).dropping_since.is_some();
            let delay = if is_stalled {
                self.some_ms(1..=200)
            } else {
                Duration::ZERO
            };
            self.after(delay, move |world| world.flow(id));
        }
    }

    /// Ends the connections to a node that have been without acknowledgements, or idle, for too long.
    pub(crate) fn time_out_connections(&mut self, node: NodeId) {
        let now = self.now;
        for connection in self.connections.values_mut().filter(|one| one.node == node) {
            if connection
                .dropping_since
                .is_some_and(|since| now - since >= SOCKET_TIMEOUT)
            {
                connection.client.fail(ErrorKind::TimedOut);
                connection.to_server.retain(|segment| segment.bytes.is_none());
            }
        }

        let idle_timeout = self.faults().find_map(|fault| match fault {
            Fault::ClosesIdle(closing, timeout) if *closing == node => Some(*timeout),
            _ => None,
        });
        if let Some(timeout) = idle_timeout.filter(|_| self.is_running(node)) {
            self.close_connections(node, |session| {
                session.idle_since().is_some_and(|since| now - since > timeout)
            });
        }
    }

    fn schedule_arrival(&mut self, id: usize) -> Duration {
        let Connection { process, node, .. } = *self.connection(id);
        let latency = self.latency(process, node);
        self.after(latency, move |world| world.flow(id));
        self.now + latency
    }

    /// Delivers what has arrived at either end, and lets the node serve it.
    pub(crate) fn flow(&mut self, id: usize) {
        let Some(&Connection { process, node, .. }) = self.connections.get(&id) else {
            return;
        };
        let (client, server) = (Host::Process(process), Host::Node(node));
        let outward = self.path(client, server);
        let homeward = self.path(server, client);

        if self.connection(id).is_silent {
            self.swallow(id);
        } else if outward == Path::Resets {
            self.reset(id);
        } else {
            let now = self.now;
            let is_dropping = outward.max(homeward) == Path::Drops;
            let connection = self.connection(id);
            connection.dropping_since = is_dropping.then(|| connection.dropping_since.unwrap_or(now));

            if homeward == Path::Open {
                self.deliver_to_client(id);
            }
            if outward == Path::Open && self.is_running(node) {
                self.deliver_to_server(id);
            }
        }

        let connection = self.connection(id);
        if connection.client.is_dropped && connection.session.is_none() {
            self.connections.remove(&id);
        }
    }

    /// The node keeps its end of a silent connection, until its own keepalive ends that minutes later.
    fn swallow(&mut self, id: usize) {
        let connection = self.connection(id);
        connection.to_server.clear();
        connection.to_client.clear();
        connection.dropping_since = None;
    }

    fn reset(&mut self, id: usize) {
        self.close(id);
        self.swallow(id);
        self.connection(id).client.fail(ErrorKind::ConnectionReset);
    }

    fn deliver_to_client(&mut self, id: usize) {
        let now = self.now;
        let Connection { client, to_client, .. } = self.connection(id);
        while let Some(segment) = to_client.pop_front_if(|segment| segment.arrives <= now) {
            match segment.bytes {
                _ if client.error.is_some() => {}
                Some(bytes) => client.received.extend(bytes),
                None => client.fail(ErrorKind::ConnectionReset),
            }
            client.wake();
        }
    }

    fn deliver_to_server(&mut self, id: usize) {
        let now = self.now;
        let Connection { session, to_server, .. } = self.connection(id);
        let mut has_ended = false;
        while let Some(segment) = to_server.pop_front_if(|segment| segment.arrives <= now) {
            match (segment.bytes, session.as_mut()) {
                (Some(bytes), Some(session)) => session.input.extend(bytes),
                (Some(_), None) => {}
                (None, _) => has_ended = true,
            }
        }

        self.serve(id);
        if has_ended {
            self.close(id);
        }
    }
}
