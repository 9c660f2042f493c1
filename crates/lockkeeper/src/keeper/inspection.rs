use std::collections::BTreeMap;
use std::time::Duration;

use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::base::token::Token;
use crate::engine::{self, Cursor, Inspect, Layout, Page};
use crate::error::Error;
use crate::service::operation::ask_once;

/// What the server knows of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The name that was asked for.
    pub name: String,
    /// What it is; `None` if there is no such key.
    ///
    /// A fair mutex without waiters, a fenced mutex and a job lock look like any other mutex. Semaphores and latches are numbers
    /// that look alike: which one it is, is known if Lockkeeper set it within the last day, or if leased permits are held.
    /// Otherwise it is an [`ObjectKind::Number`].
    pub kind: Option<ObjectKind>,
    /// The layout of a lock.
    pub layout: Option<Layout>,
    /// Who holds it; of a semaphore with leased permits, one holder for each permit, under its id.
    pub holders: Vec<Holder>,
    /// How long a name that nobody holds still stays taken; see [`JobLock`](crate::JobLock).
    pub cooldown: Option<Duration>,
    /// Who waits in a line on the server, head first: of a fair mutex, and of a mutex in Redisson's layout, there one for each process; which
    /// writers wait for a read-write lock, one for each process, in no order; and the parties at a barrier, in no order. Of other kinds,
    /// and of peers' waiters for a mutex, the server knows nothing.
    pub waiting: Vec<QueuedWaiter>,
    /// What the leader of an election tells of itself.
    pub candidate: Option<String>,
    /// Numbers that belong to its kind: `available` and `acquired` permits of a semaphore, the `count` of a latch, the
    /// `parties` of a barrier, how many are `waiting`, and 1 if it is `broken`.
    pub counts: BTreeMap<&'static str, i64>,
    /// The last fencing token on record; of an election with a leader the present term.
    pub token: Option<Token>,
    /// What each of several independent masters has; empty where there is but one server. What stands above is what a majority
    /// of them agrees on.
    pub nodes: Vec<NodeInspection>,
}

/// What one of several independent masters has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeInspection {
    /// Its host and port.
    pub node: String,
    /// Who holds it there; `None` if the node did not answer.
    pub holders: Option<Vec<Holder>>,
}

/// One holder.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The text that marks the hold. Whoever knows it can free the lock: keep it out of logs.
    pub owner: String,
    /// How often it is held; more than once only by a peer that counts re-entry on the server.
    pub holds: u64,
    /// When the hold ends unless it is renewed; `None` if the key carries no expiry. Zero for a reader that died and is still
    /// listed: it keeps no writer of ours out. Of a lock with more than a thousand read holds each is told with the lock's own end.
    pub time_left: Option<Duration>,
    /// Whether it is the writer of a read-write lock.
    pub writes: bool,
}

/// One that waits in a line on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuedWaiter {
    /// The text that marks the waiter, and will mark its hold: keep it out of logs.
    pub owner: String,
    /// When it counts as dead unless it is heard of; `None` if that is not on record.
    pub time_left: Option<Duration>,
}

impl Inspection {
    /// Whether anybody holds it.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        !self.holders.is_empty()
    }

    fn new(name: &Name, found: engine::Inspection) -> Self {
        fn holders(found: Vec<engine::Holder>) -> Vec<Holder> {
            let holder = |holder: engine::Holder| Holder {
                owner: holder.owner,
                holds: holder.holds,
                time_left: holder.time_left.map(Duration::from_millis),
                writes: holder.writes,
            };
            found.into_iter().map(holder).collect()
        }
        let node = |node: engine::NodeInspection| NodeInspection {
            node: node.node,
            holders: node.holders.map(holders),
        };
        let waiter = |waiter: engine::QueuedWaiter| QueuedWaiter {
            owner: waiter.owner,
            time_left: waiter.time_left.map(Duration::from_millis),
        };
        Self {
            name: name.as_str().to_owned(),
            kind: found.kind,
            layout: found.layout,
            holders: holders(found.holders),
            cooldown: found.cooldown.map(Duration::from_millis),
            waiting: found.waiting.into_iter().map(waiter).collect(),
            candidate: found.candidate,
            counts: found.counts,
            token: found.token.map(Token::new),
            nodes: found.nodes.into_iter().map(node).collect(),
        }
    }
}

impl Keeper {
    /// Asks the server what it knows of a name, of whatever kind it is. Changes nothing.
    ///
    /// # Errors
    /// [`Error::Name`], [`Error::Unreachable`], [`Error::Refused`].
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("job").lock().await?;
    /// let found = keeper.inspect("job").await?;
    /// assert_eq!(found.holders[0].owner, guard.owner());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        let name = Name::new(name.as_ref())?;
        let wanted = ObjectKind::Other("name");
        let found = ask_once(&self.core, Inspect(name.clone()), "inspecting", &name, wanted).await?;
        Ok(Inspection::new(&name, found))
    }

    /// One step through the keys.
    pub(super) async fn list(&self, cursor: Cursor, pattern: &Pattern) -> Result<Page, Error> {
        self.core.check_open()?;
        self.core.engine.settle();
        let limit = self.core.settings.response_limit;
        match self.core.engine.list(cursor, pattern.as_str(), limit).await {
            Ok(page) => Ok(page),
            Err(error) => Err(error.into_nameless_error("listing")),
        }
    }
}
