//! A proxy that gives several servers one address, and routes each request by its first key.
//!
//! A request without a key goes to the first server, so a loaded script is missing on the others. The exceptions are
//! the handshake, which reaches all servers, and `SCAN`, which visits them in turn.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use redis::Script;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, JoinSet};

use crate::relay::RUNTIME;
use crate::{free_address, resp};

/// A Lua expression for the server's time as two integers.
const INTEGER_TIME: &str = "(function() local t = redis.call('TIME') return {t[1] + 0, t[2] + 0} end)()";

/// A Lua function that wraps `redis.call`, so that it fails for a first key that the script has not declared.
const DECLARED_ONLY: &str = "function(call) return function(command, key, ...)
    local is_declared = command == 'PUBLISH' or command == 'PUBSUB' or command == 'INFO'
    for _, declared in ipairs(KEYS) do is_declared = is_declared or key == declared end
    return call(command, is_declared and key or error('undeclared key ' .. key), ...)
end end";

/// The slots of the second server under [`Quirk::SmallShard`], out of 16,384.
const SMALL_SHARD: Range<u64> = 14_000..14_160;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quirk {
    IgnoresHashTags,
    SmallShard,
    Dragonfly,
    ChangingIds,
    HastyWait,
}

/// A running proxy. Dropping it closes its connections.
#[derive(Debug)]
pub(super) struct Gateway {
    pub(super) address: SocketAddr,
    task: JoinHandle<()>,
}

impl Gateway {
    pub(super) fn start(servers: Vec<SocketAddr>, quirk: Option<Quirk>) -> Self {
        let address = free_address();
        let listener = std::net::TcpListener::bind(address).expect("the proxy's port is free");
        listener.set_nonblocking(true).expect("a socket option");

        let router = Arc::new(Router {
            servers,
            quirk,
            hashes: Mutex::default(),
        });
        let task = RUNTIME.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("a listener");
            let mut links = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                links.spawn(serve(client, Arc::clone(&router)));
            }
        });
        Self { address, task }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Router {
    servers: Vec<SocketAddr>,
    quirk: Option<Quirk>,
    /// The hash of each rewritten script, by the hash of the original.
    hashes: Mutex<HashMap<Vec<u8>, Vec<u8>>>,
}

/// Where a request was sent.
#[derive(Clone, Copy)]
enum Route {
    One(usize),
    All,
    /// To one server, whose cursor must be translated in the reply.
    Scan(usize),
}

impl Router {
    /// Chooses the servers for a request, and rewrites it if necessary.
    fn route(&self, words: &mut Vec<Vec<u8>>) -> Route {
        let command = String::from_utf8_lossy(&words[0]).to_uppercase();
        let key = match &*command {
            "HELLO" | "AUTH" | "SELECT" | "CLIENT" => return Route::All,
            "SCAN" => {
                let cursor = number(&words[1]);
                let count = self.servers.len();
                words[1] = (cursor / count).to_string().into();
                return Route::Scan(cursor % count);
            }
            "EVAL" | "EVALSHA" => words.get(3).filter(|_| words[2] != b"0"),
            "SCRIPT" | "INFO" | "CONFIG" | "PUBSUB" | "WAIT" | "ACL" => None,
            _ => words.get(1),
        };

        let server = key.map_or(0, |key| self.server_of(&String::from_utf8_lossy(key)));
        let script = |source: String| vec!["EVAL".into(), source.into(), "0".into()];
        match (self.quirk, &*command) {
            (Some(Quirk::Dragonfly), _) => self.imitate_dragonfly(&command, words),
            (Some(Quirk::ChangingIds), "INFO") if words.get(1).is_some_and(|section| section == b"server") => {
                let id = fastrand::u64(..);
                *words = script(format!(
                    "return (redis.call('INFO', 'server'):gsub('run_id:%x+', 'run_id:{id}'))"
                ));
            }
            (Some(Quirk::HastyWait), "WAIT") => *words = script("return 0".to_owned()),
            _ => {}
        }
        Route::One(server)
    }

    /// Like most proxies, this one does not hash as a cluster does.
    fn server_of(&self, key: &str) -> usize {
        let tag = key.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        let tag = tag.filter(|_| self.quirk != Some(Quirk::IgnoresHashTags));
        let mut hasher = DefaultHasher::new();
        tag.map_or(key, |(tag, _)| tag).hash(&mut hasher);

        if self.quirk == Some(Quirk::SmallShard) {
            return usize::from(SMALL_SHARD.contains(&(hasher.finish() % 16_384)));
        }
        usize::from(hasher.finish().to_le_bytes()[0]) % self.servers.len()
    }

    fn imitate_dragonfly(&self, command: &str, words: &mut Vec<Vec<u8>>) {
        let mut hashes = self.hashes.lock().expect("no panic under this lock");
        let source = match command {
            "TIME" => {
                *words = vec!["EVAL".into(), format!("return {INTEGER_TIME}").into(), "0".into()];
                return;
            }
            "EVALSHA" if words.len() > 1 => {
                if let Some(rewritten_hash) = hashes.get(&words[1]) {
                    words[1] = rewritten_hash.clone();
                }
                return;
            }
            "EVAL" if words.len() > 1 => &mut words[1],
            "SCRIPT" if words.len() == 3 => &mut words[2],
            _ => return,
        };

        let original = String::from_utf8_lossy(source).into_owned();
        let mut rewritten = original
            .replace("= pcall('TIME')", &format!("= {INTEGER_TIME}"))
            .replace("redis.acl_check_cmd", "nil");
        if !original.starts_with("--!df flags=allow-undeclared-keys") {
            for call in ["redis.call", "redis.pcall"] {
                rewritten = rewritten.replace(&format!("= {call}\n"), &format!("= ({DECLARED_ONLY})({call})\n"));
            }
        }

        let original_hash = Script::new(&original).get_hash().into();
        let rewritten_hash = Script::new(&rewritten).get_hash().into();
        hashes.insert(original_hash, rewritten_hash);
        *source = rewritten.into();
    }
}

/// Serves one client until it or a server closes its connection.
async fn serve(client: TcpStream, router: Arc<Router>) -> Option<()> {
    let (from_client, mut to_client) = split(client)?;
    let (output, mut outgoing) = unbounded_channel::<Vec<u8>>();
    let (routes, pending) = unbounded_channel();

    let mut tasks = JoinSet::new();
    let mut to_servers = Vec::new();
    let mut replies = Vec::new();
    for server in &router.servers {
        let (from_server, to_server) = split(TcpStream::connect(server).await.ok()?)?;
        let (sender, receiver) = unbounded_channel();
        tasks.spawn(receive(from_server, sender, output.clone()));
        to_servers.push(to_server);
        replies.push(receiver);
    }

    tasks.spawn(forward(from_client, to_servers, router, routes));
    tasks.spawn(reply_in_order(pending, replies, output));
    tasks.spawn(async move {
        loop {
            to_client.write_all(&outgoing.recv().await?).await.ok()?;
        }
    });

    tasks.join_next().await?.expect("no panic in the proxy")
}

async fn forward(
    mut client: Values,
    mut servers: Vec<OwnedWriteHalf>,
    router: Arc<Router>,
    routes: UnboundedSender<Route>,
) -> Option<()> {
    loop {
        let mut words = resp::arguments(&client.next().await?);
        let route = router.route(&mut words);
        routes.send(route).ok()?;

        let request = redis::Cmd::new().arg(words).get_packed_command();
        let chosen = match route {
            Route::All => &mut servers[..],
            Route::One(index) | Route::Scan(index) => &mut servers[index..=index],
        };
        for server in chosen {
            server.write_all(&request).await.ok()?;
        }
    }
}

/// Passes a server's messages on at once, and queues its replies.
async fn receive(
    mut server: Values,
    replies: UnboundedSender<Vec<u8>>,
    output: UnboundedSender<Vec<u8>>,
) -> Option<()> {
    loop {
        let value = server.next().await?;
        let is_message = value[0] == b'>' && resp::text(resp::elements(&value)[0]) == b"message";
        let destination = if is_message { &output } else { &replies };
        destination.send(value).ok()?;
    }
}

async fn reply_in_order(
    mut routes: UnboundedReceiver<Route>,
    mut replies: Vec<UnboundedReceiver<Vec<u8>>>,
    output: UnboundedSender<Vec<u8>>,
) -> Option<()> {
    loop {
        let reply = match routes.recv().await? {
            Route::One(index) => replies[index].recv().await?,
            Route::All => {
                for other in &mut replies[1..] {
                    other.recv().await?;
                }
                replies[0].recv().await?
            }
            Route::Scan(index) => {
                let reply = replies[index].recv().await?;
                let count = replies.len();
                let page = resp::elements(&reply);
                let cursor = match number(resp::text(page[0])) {
                    0 => (index + 1) % count,
                    cursor => cursor * count + index,
                }
                .to_string();
                [format!("*2\r\n${}\r\n{cursor}\r\n", cursor.len()).as_bytes(), page[1]].concat()
            }
        };
        output.send(reply).ok()?;
    }
}

fn number(digits: &[u8]) -> usize {
    String::from_utf8_lossy(digits).parse().expect("a cursor")
}

fn split(stream: TcpStream) -> Option<(Values, OwnedWriteHalf)> {
    stream.set_nodelay(true).ok()?;
    let (stream, writer) = stream.into_split();
    let buffer = Vec::with_capacity(16_384);
    Some((Values { stream, buffer }, writer))
}

/// Reads whole values from a socket.
struct Values {
    stream: OwnedReadHalf,
    buffer: Vec<u8>,
}

impl Values {
    async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(length) = resp::value_length(&self.buffer).ok()? {
                return Some(self.buffer.drain(..length).collect());
            }
            if self.stream.read_buf(&mut self.buffer).await.ok()? == 0 {
                return None;
            }
        }
    }
}
