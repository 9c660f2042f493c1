//! A credentials function names a new user, and the old one loses its rights while its connections stay open.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join_all;
use lockkeeper::{Credentials, Keeper, Lease, Refusal, Unlocked};
use lockkeeper_testkit::with_parameters;
use tokio::time::sleep;

use super::roles::{Database, HELD, OWNER, READER, look};
use super::{HOUR, assert_refused, lock, mutex, quiet, wait_for_heartbeat};
use crate::fixture::{ms, wait_for};

impl Database {
    /// A keeper whose credentials function returns the current value of `user`.
    async fn keeper_following(&self, user: &Arc<Mutex<&'static str>>) -> Keeper {
        let user = Arc::clone(user);
        let credentials = move |_| ready(Ok(Credentials::password("unused").user(*user.lock().unwrap())));
        let url = with_parameters(&self.server.url(), "connect-timeout=20s");
        Keeper::builder().credentials(credentials).connect(&url).await.unwrap()
    }

    /// Installs the schema, and creates the users `first` and `second`, who may both use it.
    async fn add_two_users(&self) {
        quiet(&self.url(OWNER)).await.close().await;
        let users = format!("CREATE ROLE first LOGIN IN ROLE {OWNER}; CREATE ROLE second LOGIN IN ROLE {OWNER}");
        self.admin.sql(&users).await;
    }

    async fn oldest_connection_of(&self, role: &str) -> Vec<String> {
        let query = format!("SELECT pid FROM pg_stat_activity WHERE usename = '{role}' ORDER BY backend_start LIMIT 1");
        self.admin.sql(&query).await
    }
}

#[test(multi_thread, timed = ["REVOKE app FROM first", "DROP ROLE first"])]
async fn a_keeper_leaves_a_revoked_user_and_keeps_its_hold(revocation: &str) {
    let database = Database::start().await;
    database.add_two_users().await;

    // After the extension, only the session's heartbeats move the deadline.
    let user = Arc::new(Mutex::new("first"));
    let keeper = database.keeper_following(&user).await;
    let guard = keeper.mutex("a").lease(Lease::fixed(ms(12_000))).lock().await.unwrap();
    guard.extend(HOUR).await.unwrap();

    *user.lock().unwrap() = "second";
    database.admin.sql(revocation).await;

    wait_for_heartbeat(&guard).await;
    let _second = wait_for("a new lock", async || mutex(&keeper, "b").lock().await).await;
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// Each lease needs a session of its own, so these calls wait in one queue, and share no request.
#[test(timed, multi_thread)]
async fn the_calls_behind_a_denied_one_get_the_new_user() {
    let database = Database::start().await;
    database.add_two_users().await;
    let user = Arc::new(Mutex::new("first"));
    let keeper = database.keeper_following(&user).await;
    // The keeper does not replace a younger connection.
    sleep(ms(1_000)).await;

    *user.lock().unwrap() = "second";
    database.admin.sql("REVOKE app FROM first").await;
    let lock_for = async |seconds: u64| {
        let lease = Lease::renewed(ms(1_000 * seconds));
        mutex(&keeper, &seconds.to_string()).lease(lease).lock().await
    };
    let results = join_all([20, 30, 40, 50].map(lock_for)).await;

    let failures = results.iter().filter(|result| result.is_err()).count();
    assert_in_time!(failures <= 2, "{results:?}");
}

#[test(timed, multi_thread)]
async fn a_permanent_denial_costs_at_most_one_connection_a_second() {
    let database = Database::start().await;
    quiet(&database.url(OWNER)).await;
    let keeper = database.keeper_following(&Arc::new(Mutex::new(READER))).await;
    let began = Instant::now();
    let mut connections = BTreeSet::new();

    for _ in 0..20 {
        assert_refused(mutex(&keeper, "a").lock().await, Refusal::Permission, "");
        keeper.inspect("a").await.unwrap();
        connections.extend(database.oldest_connection_of(READER).await);
    }

    let elapsed = began.elapsed();
    assert!(
        connections.len() as u64 <= elapsed.as_secs() + 3,
        "{connections:?} in {elapsed:?}"
    );
}

#[test(stores, multi_thread)]
async fn a_refusal_costs_no_connection_without_a_credentials_function() {
    let database = Database::start().await;
    quiet(&database.url(OWNER)).await;
    let keeper = database.keeper(READER).await;
    let connection = database.oldest_connection_of(READER).await;

    for _ in 0..3 {
        assert_refused(mutex(&keeper, "a").lock().await, Refusal::Permission, "");
    }

    assert_eq!(database.oldest_connection_of(READER).await, connection);
}

/// Such a login reads with `COPY`, which the keeper decides by an internal refusal.
#[test(stores, multi_thread)]
async fn looking_costs_a_read_only_user_no_connection() {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(OWNER).await, "a").await;
    let keeper = database.keeper_following(&Arc::new(Mutex::new(READER))).await;
    let connection = database.oldest_connection_of(READER).await;

    for _ in 0..3 {
        assert_eq!(look(&keeper).await.map(Result::unwrap), HELD);
    }

    assert_eq!(database.oldest_connection_of(READER).await, connection);
}
