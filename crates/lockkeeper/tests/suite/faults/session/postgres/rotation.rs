//! A credentials function names a new user, and the old one loses its rights while its connections stay open.

use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Credentials, Error, Keeper, Lease, Refusal, Unlocked};
use lockkeeper_testkit::with_parameters;
use tokio::time::sleep;

use super::roles::{Database, HELD, OWNER, READER, look};
use super::{HOUR, assert_refused, lock, mutex, quiet, wait_for_heartbeat};
use crate::fixture::{ms, wait_for};

/// The keeper does not change the user of a younger connection.
const MIN_AGE: Duration = Duration::from_secs(1);

impl Database {
    /// A keeper whose credentials function returns the current value of `user`.
    async fn keeper_following(&self, user: &Arc<Mutex<&'static str>>) -> Keeper {
        let user = Arc::clone(user);
        self.keeper_asking(move || Ok(user.lock().unwrap().to_string())).await
    }

    /// A keeper whose credentials function calls `user`.
    async fn keeper_asking(&self, user: impl Fn() -> Result<String, &'static str> + Send + Sync + 'static) -> Keeper {
        let credentials = move |_| {
            let login = user().map(|user| Credentials::password("unused").user(user));
            ready(login.map_err(Into::into))
        };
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
async fn a_denied_call_and_those_behind_it_get_the_new_user() {
    let database = Database::start().await;
    database.add_two_users().await;
    let user = Arc::new(Mutex::new("first"));
    let keeper = database.keeper_following(&user).await;
    sleep(MIN_AGE).await;

    *user.lock().unwrap() = "second";
    database.admin.sql("REVOKE app FROM first").await;
    let lock_for = async |seconds: u64| {
        let lease = Lease::renewed(ms(1_000 * seconds));
        mutex(&keeper, &seconds.to_string()).lease(lease).lock().await
    };
    let results = join_all([20, 30, 40, 50].map(lock_for)).await;

    assert_in_time!(results.iter().all(Result::is_ok), "{results:?}");
}

#[test(timed, multi_thread)]
async fn a_job_whose_user_changes_during_its_run_writes_its_mark() {
    let database = Database::start().await;
    database.add_two_users().await;
    let user = Arc::new(Mutex::new("first"));
    let keeper = database.keeper_following(&user).await;
    let job = keeper.job("a").once_per(24 * HOUR);

    let change_user = async |_| {
        sleep(2 * MIN_AGE).await;
        *user.lock().unwrap() = "second";
        database.admin.sql("REVOKE app FROM first").await;
        Ok::<_, Error>(())
    };

    // Without its mark, the run would fail with `Error::Unrecorded`.
    assert_eq!(job.run(change_user).await.unwrap(), Some(()));
}

#[test(multi_thread, timed = ["REVOKE analyst FROM first", "DROP ROLE first"])]
async fn a_read_only_login_changes_its_user(revocation: &str) {
    let database = Database::start().await;
    let _guard = lock(&database.keeper(OWNER).await, "a").await;
    let users = format!("CREATE ROLE first LOGIN IN ROLE {READER}");
    database.admin.sql(&users).await;
    let user = Arc::new(Mutex::new("first"));
    let keeper = database.keeper_following(&user).await;
    sleep(MIN_AGE).await;

    *user.lock().unwrap() = READER;
    database.admin.sql(revocation).await;

    // An inspection is never retried, so the first one may fail.
    if let Err(error) = keeper.inspect("a").await {
        assert!(error.is_retryable(), "{error:?}");
    }
    assert_eq!(look(&keeper).await.map(Result::unwrap), HELD);
}

#[test(timed, multi_thread)]
async fn a_denial_keeps_the_connection_unless_the_function_names_another_user() {
    let database = Database::start().await;
    quiet(&database.url(OWNER)).await;
    let is_down = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&is_down);
    let user = move || {
        if fails.load(Ordering::SeqCst) {
            return Err("the vault is down");
        }
        Ok(READER.to_owned())
    };
    let keeper = database.keeper_asking(user).await;
    let connection = database.oldest_connection_of(READER).await;
    sleep(MIN_AGE).await;

    for down in [true, false] {
        is_down.store(down, Ordering::SeqCst);
        assert_refused(mutex(&keeper, "a").lock().await, Refusal::Permission, "");

        keeper.inspect("a").await.unwrap();
        assert_eq!(database.oldest_connection_of(READER).await, connection);
    }
}

#[test(timed, multi_thread)]
async fn a_missing_grant_does_not_make_the_function_create_user_after_user() {
    let database = Database::start().await;
    quiet(&database.url(OWNER)).await;
    for number in 0..20 {
        let user = format!("CREATE ROLE user{number} LOGIN IN ROLE {READER}");
        database.admin.sql(&user).await;
    }

    let calls = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&calls);
    let next_user = move || Ok(format!("user{}", counter.fetch_add(1, Ordering::SeqCst)));
    let keeper = database.keeper_asking(next_user).await;
    sleep(MIN_AGE).await;

    assert_refused(mutex(&keeper, "a").lock().await, Refusal::Permission, "");

    // One call for the first connection, one for the comparison, and one for the second connection.
    assert_in_time!(calls.load(Ordering::SeqCst) <= 3, "{calls:?}");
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
