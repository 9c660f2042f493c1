//! The *sweep*: garbage collection of what stays in the store although no caller needs it.
//!
//! There are three kinds of such *leftovers*:
//!
//! - the expired mark of a scheduled job;
//! - a name's expired record, which held the state of an object, such as a latch's count;
//! - on ZooKeeper, the empty parent nodes that were created to hold a name's entries.
//!
//! They belong to no session, so the servers never delete them. The next caller of their name normally does. But if a
//! name is never used again, they would stay forever. So keepers now and then *visit* other names: they read each one,
//! and remove its leftovers.
//!
//! A keeper sweeps only after it has stored a mark or a record itself, so one that only holds locks sends no extra
//! requests. It sweeps in the background, and briefly when it closes.
//!
//! Keepers do not coordinate their sweeps. Each visits names in a random order, and stops early if it finds little to
//! remove. The more marks and records a keeper has written, the more names it visits: several for each write, up to a
//! cap. A write can leave leftovers under only one name. So while leftovers are common, sweeps remove them faster than
//! writes add them.

use std::mem::take;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::snapshot::Entry;
use super::store::{NameChange, Session};
use super::{SessionEngine, record};
use crate::base::clock::Moment;
use crate::base::lock;
use crate::base::name::Name;
use crate::engine::{Cursor, StepError};

/// How long after opening a session the keeper may first use it for a sweep. If the session becomes idle earlier, the
/// keeper may sweep just before it closes that session.
pub(super) const FIRST_SWEEP_DELAY: Duration = Duration::from_secs(30);
/// The shortest time between two background sweeps of one keeper.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

/// How many names are visited concurrently. Such a group of visits is a *round*.
const NAMES_PER_ROUND: usize = 8;

/// The pause before each round of a background sweep, which spreads its load on the servers.
const PAUSE_PER_ROUND: Duration = Duration::from_millis(80);

/// A background sweep ends after at most this many *fruitless* visits: names that had nothing to remove. Listing a page
/// of names also counts as one such visit.
const MAX_FRUITLESS_VISITS: usize = 100;

/// The timeout of the sweep that runs when a keeper closes. That sweep needs about four round trips.
const EXIT_SWEEP_TIMEOUT: Duration = Duration::from_millis(250);

/// Limits the cost of closing keepers on ZooKeeper, which can list names only all at once.
///
/// With fewer names than this, every closing keeper lists them and sweeps. With ten times as many, only about one
/// keeper in ten does. So on average, a closing keeper lists at most this many names.
const NAMES_PER_EXIT: usize = 1_000;

/// What a keeper has stored since its last sweep, and where that sweep ended.
#[derive(Debug, Default)]
pub(super) struct SweepState {
    /// The number of marks and records written.
    writes: usize,
    /// The name of the latest such write.
    last_name: Option<Name>,
    /// The page of names at which the next background sweep starts.
    cursor: Cursor,
    last_sweep: Option<Moment>,
}

impl SessionEngine {
    /// Notes that this keeper has written a mark or a record, which can outlast its session. That makes a sweep due.
    pub(super) fn note_lasting_write(&self, name: &Name) {
        let mut state = lock(&self.sweep_state);
        state.writes = state.writes.saturating_add(1);
        state.last_name = Some(name.clone());
    }

    /// Sweeps if the keeper has stored something since its last sweep, and that sweep is long enough ago.
    pub(super) async fn sweep_in_background(&self, session: &dyn Session) {
        let writes = {
            let mut state = lock(&self.sweep_state);
            let now = self.now();
            if state.writes == 0 || state.last_sweep.is_some_and(|last| now.since(last) < SWEEP_INTERVAL) {
                return;
            }
            state.last_sweep = Some(now);
            take(&mut state.writes)
        };

        // The sweep may make `NAMES_PER_ROUND` fruitless visits for each write since the last sweep. Visits that remove
        // something do not count, so a sweep goes on for as long as it keeps finding leftovers.
        let max_fruitless = writes.saturating_mul(NAMES_PER_ROUND).min(MAX_FRUITLESS_VISITS);
        if let Err(error) = self.sweep(session, max_fruitless).await {
            tracing::debug!(?error, "cannot remove what has ended");
        }
    }

    /// Runs a short sweep while the keeper closes. A short-lived process, such as a cron job, never reaches a
    /// background sweep.
    pub(super) async fn sweep_before_exit(&self) {
        let SweepState { writes, last_name, .. } = take(&mut *lock(&self.sweep_state));
        if let (1.., Some(name), Some(session)) = (writes, last_name, self.open_sessions().pop()) {
            drop(timeout(EXIT_SWEEP_TIMEOUT, sweep_around(&*session, &name, writes)).await);
        }
    }

    /// Lists the names page by page and visits them, starting where the last sweep ended.
    async fn sweep(&self, session: &dyn Session, max_fruitless: usize) -> Result<(), StepError> {
        let mut fruitless = 0;
        while fruitless < max_fruitless {
            let cursor = take(&mut lock(&self.sweep_state).cursor);
            let (names, next) = session.list("", cursor).await?;
            let is_last = next.is_none();
            lock(&self.sweep_state).cursor = next.unwrap_or_default();

            for round in shuffled(&names).chunks(NAMES_PER_ROUND) {
                if fruitless >= max_fruitless {
                    break;
                }
                sleep(PAUSE_PER_ROUND).await;
                fruitless += visit(session, round).await?;
            }

            if is_last {
                break;
            }
            fruitless += 1;
        }
        Ok(())
    }
}

/// The sweep of a closing keeper. `own` is the name that the keeper has written last.
///
/// It visits one round of names for each of the keeper's `writes`, and stops early after a round that removes nothing.
async fn sweep_around(session: &dyn Session, own: &Name, writes: usize) -> Result<(), StepError> {
    // A closing keeper sweeps only with a chance of 1 in `one_in` (see `NAMES_PER_EXIT`). If it does, it may visit
    // `one_in` times as many names, to make up for the keepers that did not.
    let one_in = 1 + session.count_unpaged().await? / NAMES_PER_EXIT;
    if fastrand::usize(..one_in) > 0 {
        return Ok(());
    }

    let (mut names, next) = session.list("", Cursor::default()).await?;
    if next.is_some() {
        // There are several pages, and a closing keeper has time for only one. If all keepers took the first, the later
        // pages would never be swept. So list the names that start with a random prefix of `own`, such as `job:re` for
        // `job:report:7`. Earlier runs of the same application have probably left such names.
        let length = fastrand::usize(..own.as_str().chars().count());
        let prefix: String = own.as_str().chars().take(length).collect();
        names = session.list(&prefix, Cursor::default()).await?.0;
    }

    names.retain(|name| name != own.as_str());
    for round in shuffled(&names)
        .chunks(NAMES_PER_ROUND)
        .take(writes.saturating_mul(one_in))
    {
        let fruitless = visit(session, round).await?;
        if fruitless == round.len() {
            break;
        }
    }
    Ok(())
}

fn shuffled(names: &[String]) -> Vec<Name> {
    let mut names: Vec<_> = names.iter().filter_map(|name| Name::new(name).ok()).collect();
    fastrand::shuffle(&mut names);
    names
}

/// Cleans up the names concurrently. Returns how many of them had nothing to remove.
async fn visit(session: &dyn Session, names: &[Name]) -> Result<usize, StepError> {
    let mut fruitless = 0;
    for result in join_all(names.iter().map(|name| remove_ended(session, name))).await {
        match result {
            Ok(true) => {}
            Err(error) if error.is_transient() => return Err(error),
            // If the server refuses access to one name, the sweep must still go on with the others.
            Ok(false) | Err(_) => fruitless += 1,
        }
    }
    Ok(fruitless)
}

/// Removes what has expired under one name, and returns whether there was anything.
///
/// It skips a name that has a holder, a waiter or a valid mark, because the callers of that name will clean it up.
async fn remove_ended(session: &dyn Session, name: &Name) -> Result<bool, StepError> {
    if session.is_crowded(name).await? {
        return Ok(false);
    }

    // An old state cannot make the sweep remove something new. An entry is removed by its key, which no later entry
    // gets. And a record is deleted only if it still has the version that was read.
    let read = NameChange {
        may_lag: true,
        ..NameChange::of(name)
    };
    let snapshot = session.commit_one(read).await?;
    if !snapshot.entries.iter().all(Entry::has_expired) {
        return Ok(false);
    }

    let mut has_removed = !snapshot.entries.is_empty() && session.remove(&snapshot.entries).await? > 0;
    if record::has_expired(&snapshot, session.unix_time()) {
        has_removed |= record::purge(session, snapshot).await?.record.is_none();
    }
    Ok(session.delete_empty_parents(name).await? || has_removed)
}

#[cfg(all(test, feature = "__full-tests"))]
mod tests {
    use std::sync::Arc;

    use futures_util::future::try_join_all;
    use lockkeeper_testkit::{Store, with_parameters};
    use zookeeper_client::{Acls, Client, CreateMode};

    use super::*;
    use crate::backend::session::config::SessionConfig;
    use crate::backend::session::store::Ensemble;
    use crate::backend::session::url::UrlSyntax;
    use crate::backend::zookeeper::ZooKeeperEnsemble;
    use crate::base::clock::SystemClock;

    const HOUR: Duration = Duration::from_hours(1);

    #[test(stores)]
    async fn only_some_closing_keepers_list_many_names_on_zookeeper() {
        let server = lockkeeper_testkit::Ensemble::shared(Store::ZooKeeper).await;
        let (address, root) = (server.address(0), server.fresh_root());
        let connector = Client::connector().with_session_timeout(Duration::from_mins(1));
        let client = connector.connect(&address.to_string()).await.unwrap();

        let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
        client.mkdir(&root, &options).await.unwrap();
        let paths: Vec<_> = (0..NAMES_PER_EXIT)
            .map(|number| format!("{root}/row{number}"))
            .collect();
        let created = paths.iter().map(|path| client.create(path, &[], &options));
        try_join_all(created).await.unwrap();

        let url = with_parameters(&(server.url_of(&[address]) + &root), "connect-timeout=30s");
        let config = SessionConfig::from_url(&url, &UrlSyntax::ZOOKEEPER).unwrap();
        let driver = Arc::new(ZooKeeperEnsemble::new(&config, Arc::new(SystemClock)).unwrap());
        let session = Arc::clone(&driver).open(HOUR).await.unwrap();

        let own = Name::new("own").unwrap();
        let mut listings = 0;
        fastrand::seed(1);
        for _ in 0..40 {
            let before = driver.round_trips();
            sweep_around(&*session, &own, 1).await.unwrap();
            // The first round trip only counts the names.
            listings += usize::from(driver.round_trips() > before + 1);
        }

        assert!((1..40).contains(&listings), "{listings}");
        session.close().await.unwrap();
    }
}
