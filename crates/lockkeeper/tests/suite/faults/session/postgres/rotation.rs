//! A credentials function names a new user, and the old one loses its rights while its connections stay open.

use std::future::ready;
use std::sync::{Arc, Mutex};

use lockkeeper::{Credentials, Keeper, Lease, Refusal, Unlocked};
use lockkeeper_testkit::with_parameters;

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

    async fn oldest_connection_of(&self, role: &str) -> Vec<String> {
        let query = format!("SELECT pid FROM pg_stat_activity WHERE usename = '{role}' ORDER BY backend_start LIMIT 1");
        self.admin.sql(&query).await
    }
}

#[test(multi_thread, timed = ["REVOKE app FROM first", "DROP ROLE first"])]
async fn a_keeper_leaves_a_revoked_user_and_keeps_its_hold(revocation: &str) {
    let database = Database::start().await;
    quiet(&database.url(OWNER)).await.close().await;
    let users = format!("CREATE ROLE first LOGIN IN ROLE {OWNER}; CREATE ROLE second LOGIN IN ROLE {OWNER}");
    database.admin.sql(&users).await;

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
