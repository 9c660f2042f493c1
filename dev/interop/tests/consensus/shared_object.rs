//! The servers and peers that all tests share, and one interface to the callers of both sides.

use std::env;
use std::sync::OnceLock;
use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_interop::Peer;
use lockkeeper_interop::consensus::Library;
use lockkeeper_testkit::{Ensemble, Store, wait_until};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Far below the session timeouts and a waiter's own retry, so a grant within it proves a wake-up.
pub(crate) const SOON: Duration = Duration::from_secs(15);

/// The factor that makes a peer's token comparable with Lockkeeper's.
///
/// A peer's token is the store's transaction number. Ours is that number times 64, plus the local hand-offs so far.
pub(crate) const TOKENS_PER_NUMBER: u64 = 64;

/// How long a waiter is watched for a grant that must not come.
const WRONG_GRANT_WINDOW: Duration = Duration::from_millis(100);

pub(crate) async fn soon<F: Future>(future: F) -> F::Output {
    timeout(SOON, future).await.expect("a result in time")
}

/// Who makes a call: Lockkeeper, or the peer's library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Ours,
    Theirs,
}

/// One object that Lockkeeper shares with a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedObject {
    library: Library,
    ensemble: &'static Ensemble,
    /// The kind of object, in the peers' protocol.
    object: &'static str,
    pub(crate) name: &'static str,
    /// The path of Lockkeeper's URL.
    root: &'static str,
}

impl SharedObject {
    pub(crate) async fn new(library: Library, object: &'static str, name: &'static str) -> Self {
        let ensemble = match env::var("LOCKKEEPER_INTEROP_MEMBERS").as_deref() {
            Ok("1") | Err(_) => Ensemble::shared(library.store()).await,
            Ok("3") => Ensemble::shared_three(library.store()).await,
            Ok(other) => panic!("LOCKKEEPER_INTEROP_MEMBERS is {other}, and not 1 or 3"),
        };

        let shared = Self {
            library,
            ensemble,
            object,
            name,
            root: "/locks",
        };

        // Starts the peer outside the timeouts of the test.
        shared.peer();
        shared
    }

    /// The same name as another kind of object.
    pub(crate) const fn with(self, object: &'static str) -> Self {
        Self { object, ..self }
    }

    /// The same kind of object under another root and name.
    pub(crate) const fn at(self, root: &'static str, name: &'static str) -> Self {
        Self { name, root, ..self }
    }

    pub(crate) fn start_peer(self, session_timeout: Duration) -> Peer {
        let quick_start = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx128m"];
        Peer::start(self.library.command(self.ensemble, session_timeout, &quick_start))
    }

    /// The library's process, which all tests share.
    pub(crate) fn peer(self) -> &'static Peer {
        static STARTED: [OnceLock<Peer>; 4] = [const { OnceLock::new() }; 4];
        STARTED[self.library as usize].get_or_init(|| self.start_peer(Duration::from_secs(40)))
    }

    /// A new keeper. If there are several members, it uses another one than the peer.
    pub(crate) async fn keeper(self) -> Keeper {
        let server = self.ensemble.url_of(self.ensemble.addresses().pop().as_slice());
        let query = if self.object == "selector" {
            "?election=selector"
        } else {
            ""
        };
        Keeper::connect(&format!("{server}{}{query}", self.root))
            .await
            .expect("a server")
    }

    /// The line that makes the peer call `method` on this object.
    pub(crate) fn request(self, method: &str) -> String {
        let is_bare = self.root.is_empty() && self.library.store() == Store::Etcd;
        let separator = if is_bare { "" } else { "/" };
        let name = self.name.replace('/', "%2F");
        format!("{} {method} {}{separator}{name}", self.object, self.root)
    }

    /// The name of a caller as a candidate, and as a thread of the peer.
    pub(crate) fn caller(self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// Calls `method` on a thread of the peer, and returns the answer.
    pub(crate) async fn ask(self, caller: usize, method: &str) -> String {
        soon(self.peer().thread(self.caller(caller)).ask(self.request(method))).await
    }

    /// Acquires the object with Lockkeeper. A `wait` of zero makes one attempt.
    pub(crate) async fn acquire_with(self, keeper: Keeper, caller: usize, wait: Duration) -> Result<Held, Error> {
        // Even callers have the default lease, and odd ones a longer one. A keeper has one session for each lease
        // length, so the odd callers also cover the case in which a waiter on etcd moves its key to another session.
        let lease_secs = if caller.is_multiple_of(2) { 30 } else { 600 };
        let lease = lockkeeper::Lease::renewed(Duration::from_secs(lease_secs));

        /// Acquires with the handle's method `$acquire`, and wraps the guard in a [`Held`].
        ///
        /// Its token is `Some` only if `$token` is given, which names the guard's method that returns it.
        macro_rules! held {
            ($handle:expr, $acquire:ident $(, $token:ident)?) => {{
                let guard = $handle.lease(lease).max_wait(wait).$acquire().await?;
                Held {
                    token: None$(.or(Some(guard.$token().get())))?,
                    release: Box::pin(async move {
                        guard.unlock().await.expect("a release");
                    }),
                }
            }};
        }

        Ok(match self.object {
            "read" => held!(keeper.rwlock(self.name), read),
            "write" => held!(keeper.rwlock(self.name), write, token),
            "permits" => held!(keeper.semaphore(self.name).permits(1), acquire),
            "election" | "selector" => {
                held!(
                    keeper.election(self.name).candidate(self.caller(caller)),
                    campaign,
                    token
                )
            }
            _ => held!(keeper.mutex(self.name), lock, token),
        })
    }

    /// Starts a caller. Each of ours has its own keeper, as if it were a process.
    fn start(self, side: Side, caller: usize) -> Waiter {
        Waiter(tokio::spawn(async move {
            if side == Side::Ours {
                return self
                    .acquire_with(self.keeper().await, caller, SOON * 8)
                    .await
                    .expect("a grant");
            }

            let token: String = self
                .peer()
                .thread(self.caller(caller))
                .ask(self.request("acquire"))
                .await;
            Held {
                token: token.parse().ok().map(|number: u64| number * TOKENS_PER_NUMBER),
                release: Box::pin(async move { drop(self.ask(caller, "release").await) }),
            }
        }))
    }

    pub(crate) async fn acquire(self, side: Side, caller: usize) -> Held {
        self.start(side, caller).wait_for_grant().await
    }

    /// Starts the caller with the number `position`, and returns once that many callers wait.
    pub(crate) async fn enqueue(self, side: Side, position: usize) -> Waiter {
        let waiter = self.start(side, position);
        self.wait_for_waiters(position).await;
        waiter
    }

    pub(crate) async fn wait_for_waiters(self, count: usize) {
        let keeper = self.keeper().await;
        wait_until(&format!("{count} waiters"), SOON, async || {
            let found = keeper.inspect(self.name).await.expect("an inspection");
            if found.waiting.len() == count {
                Ok(())
            } else {
                Err(found)
            }
        })
        .await;
    }
}

/// A hold of either side.
pub(crate) struct Held {
    pub(crate) token: Option<u64>,
    release: futures_util::future::BoxFuture<'static, ()>,
}

impl Held {
    pub(crate) async fn release(self) {
        self.release.await;
    }
}

/// A waiting caller of either side.
pub(crate) struct Waiter(JoinHandle<Held>);

impl Waiter {
    pub(crate) async fn wait_for_grant(self) -> Held {
        soon(self.0).await.expect("a caller that succeeds")
    }

    /// Cancels a caller of ours.
    pub(crate) fn cancel(self) {
        self.0.abort();
    }
}

pub(crate) async fn assert_still_waiting<'a>(waiters: impl IntoIterator<Item = &'a Waiter>) {
    sleep(WRONG_GRANT_WINDOW).await;
    let ended = waiters.into_iter().position(|waiter| waiter.0.is_finished());
    assert_eq!(ended, None, "a waiter was granted out of turn");
}

/// Releases `held`, and checks that the waiters hold one at a time, in order and with rising tokens.
pub(crate) async fn assert_served_in_order(mut held: Held, mut waiters: Vec<Waiter>) {
    let mut tokens: Vec<u64> = held.token.into_iter().collect();
    while !waiters.is_empty() {
        assert_still_waiting(&waiters).await;
        held.release().await;
        held = waiters.remove(0).wait_for_grant().await;
        tokens.extend(held.token);
    }

    held.release().await;
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}
