//! Implements `NameAccess`: the calls that need no session, such as inspecting and listing names.
//!
//! A login that must not call the procedures reads a copy of the tables instead (`../copy.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{ok, try_join_all};
use futures_util::{FutureExt, TryFutureExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::PostgresDatabase;
use crate::backend::postgres::copy::{copy_session_ages, is_pgpool_refusal};
use crate::backend::postgres::error::{MUST_COPY, within};
use crate::backend::postgres::rows::{escape, is_overdue, unescape};
use crate::backend::postgres::transaction::TransactRequest;
use crate::backend::session::snapshot::{Entry, Snapshot};
use crate::backend::session::store::{NameAccess, SessionFuture, WatchEvent};
use crate::base::lock;
use crate::base::name::Name;
use crate::base::timeouts::MAX_REQUEST_TIMEOUT;
use crate::engine::{Cursor, Freshness, Page, SessionAges, StepError};

pub(crate) const ROWS_PER_PAGE: usize = 1_000;

/// How often a login that reads with `COPY` polls a watched name, and how long a listing may reuse one copy.
const COPY_INTERVAL: Duration = Duration::from_secs(1);

impl PostgresDatabase {
    /// Checks that this login can read the tables, or that there are none yet. After one success, it does nothing.
    pub(crate) async fn reach(&self) -> Result<(), StepError> {
        if !self.is_reached.load(Ordering::Relaxed) {
            // List an empty range of names. Only the success of the request matters.
            match self.names(None, "", "", 0).await {
                // The pooler Pgpool-II keeps some logins from listing locks. Such a login may still be able to acquire
                // them, so that error is ignored.
                Err(error) if !is_pgpool_refusal(&error) => return Err(error),
                _ => self.is_reached.store(true, Ordering::Relaxed),
            }
        }
        Ok(())
    }

    /// Returns up to `limit` names in the range `from..to`, in order. All are escaped.
    ///
    /// A name appears once for each of its entries, and once for its record, so the caller can count a name's rows. The
    /// exception is a login that must read with `COPY`, for which each name appears only once. That cannot happen if a
    /// `session` is given.
    pub(crate) async fn names(
        &self,
        session: Option<i64>,
        from: &str,
        to: &str,
        limit: usize,
    ) -> Result<Vec<String>, StepError> {
        match self
            .scans
            .step(session, "list", json!({ "from": from, "to": to, "limit": limit }))
            .await
        {
            Err(error) if error == MUST_COPY => {
                let copy = self.scans.copy().await?;
                let names = copy.range(from.to_owned()..).map(|(name, _)| name.clone());
                let names: Vec<_> = names.take_while(|name| **name < *to).take(limit).collect();

                // A full page means that the listing is long, so keep the copy for the inspections that may follow.
                *lock(&self.listed) = (names.len() == ROWS_PER_PAGE).then(|| (copy, Instant::now()));
                Ok(names)
            }
            names => names.map_err(|error| StepError::none(error.cause)),
        }
    }

    /// Returns a name's snapshot from the copy of a running listing, if that copy is recent.
    ///
    /// The copy is used only if it shows the name as held, by a first entry that cannot have expired since. Otherwise
    /// this returns `None`, and the caller reads the name afresh. A name that was free in the copy may be held by now,
    /// and must not be reported as free.
    fn recently_listed(&self, name: &Name) -> Option<Snapshot> {
        let mut listed = lock(&self.listed);
        listed.take_if(|(_, made)| made.elapsed() > COPY_INTERVAL);
        let (copy, _) = listed.as_ref()?;
        let snapshot = copy.get(&escape(name.as_str()))?.clone().into_snapshot(name);

        // The copy is at most `COPY_INTERVAL` old, so an entry that had more time left has not expired yet.
        let is_live = snapshot.entries.first()?.time_left > Some(COPY_INTERVAL);
        is_live.then_some(snapshot)
    }
}

/// The first possible name after an escaped name, from which a listing's next page starts.
///
/// It appends a space, which is the lowest character because control characters are escaped.
pub(crate) fn successor(name: &str) -> String {
    format!("{name} ")
}

/// Leaves out the entries whose sessions have run out of time. Their rows stay until some keeper expires those
/// sessions.
fn without_overdue(mut snapshot: Snapshot) -> Snapshot {
    snapshot.entries.retain(|entry| !is_overdue(entry));
    snapshot
}

impl NameAccess for PostgresDatabase {
    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        Box::pin(async move {
            let read = self.quick.transact(TransactRequest::reading(name)).await;
            let is_copying = read.as_ref().is_err_and(|error| *error == MUST_COPY);
            self.is_copying.store(is_copying, Ordering::Relaxed);

            let row = if is_copying {
                self.scans.copy().await?.get(&escape(name.as_str())).cloned()
            } else {
                read?.snapshots.pop()
            };
            Ok(row.unwrap_or_default().into_snapshot(name))
        })
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        let read = self
            .recently_listed(name)
            .map_or_else(|| self.read(name), |listed| ok(listed).boxed());
        read.map_ok(without_overdue).boxed()
    }

    fn look<'a>(&'a self, names: &'a [Name], _: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        try_join_all(names.iter().map(|name| self.read(name).map_ok(without_overdue))).boxed()
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        // An ordinary watch polls with a procedure, which a login that reads with `COPY` must not call. So report a
        // change after a pause, whether or not there was one. The caller then reads the name again.
        if self.is_copying.load(Ordering::Relaxed) {
            return sleep(COPY_INTERVAL).map(|()| Ok(WatchEvent::Changed)).boxed();
        }
        self.watch(seen, Vec::new())
    }

    fn session_ages(&self) -> SessionFuture<'_, SessionAges> {
        Box::pin(async move {
            let (pooled, _checkout) = self.pool.take().await?;
            let connection = &pooled.connection;
            let ages = within(MAX_REQUEST_TIMEOUT, &connection.server, copy_session_ages(connection)).await;
            // That refusal comes before the transaction, so the connection is still usable.
            if ages.as_ref().err().is_none_or(is_pgpool_refusal) {
                self.pool.put(pooled);
            }
            ages
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        Box::pin(async move {
            let prefix = escape(prefix);

            // Escaped names have only characters below 0x7f, so this range covers all names with the prefix.
            let to = format!("{prefix}\x7f");
            let from = prefix.max(cursor.position());
            let mut names = self.names(None, &from, &to, ROWS_PER_PAGE).await?;

            let next = names.get(ROWS_PER_PAGE - 1).map(|last| Cursor::at(successor(last)));
            names.dedup();
            Ok((names.iter().map(|name| unescape(name)).collect(), next))
        })
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        Box::pin(self.remove_for(None, entries))
    }
}
