//! No statement waits for a table without a limit. The server does not notice that a waiting statement's client has
//! gone, so each retry would leave another backend, until it refuses every new client.

use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{PgBouncer, PostgresServer, wait_until};
use tokio::sync::oneshot;

use super::{LONG_TIMEOUT, lock, mutex, quiet};
use crate::fixture::{hourly, spawn};

/// Twice the statements' `lock_timeout`.
const LONGEST_WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Route {
    Direct,
    Pooler,
}

/// Starts each kind of call that sends statements of its own, and ignores how they end.
fn start_every_call(keeper: &Keeper, url: &str) {
    let calls: [fn(Keeper, String) -> _; 6] = [
        |keeper, _| async move { drop(mutex(&keeper, "free").lock().await) }.boxed(),
        |keeper, _| async move { drop(keeper.inspect("held").await) }.boxed(),
        |keeper, _| async move { drop(keeper.scan("*").unwrap().next().await) }.boxed(),
        |keeper, _| async move { drop(keeper.force_unlock("other").await) }.boxed(),
        |_, url| async move { drop(Keeper::connect_lazy(&url).unwrap().inspect("held").await) }.boxed(),
        |_, url| async move { drop(Keeper::builder().diagnose(&url, None).await) }.boxed(),
    ];
    for call in calls {
        spawn(call(keeper.clone(), url.to_owned()));
    }
}

#[test(timed = [Route::Direct, Route::Pooler], multi_thread)]
async fn no_statement_waits_long_for_a_locked_table(route: Route) {
    let server = PostgresServer::builder().start().await;
    let pooler = match route {
        Route::Direct => None,
        Route::Pooler => Some(PgBouncer::start(&server, 20).await),
    };
    let url = pooler.as_ref().map_or_else(|| server.url(), PgBouncer::url);
    let keeper = quiet(&url).await;
    let held = lock(&keeper, "held").await;
    let job = hourly(&keeper, "it's a \\ job");
    let (end_work, work_ends) = oneshot::channel();
    let (note_start, started) = oneshot::channel();
    let running = spawn({
        let job = job.clone();
        let work = async move |_| {
            note_start.send(()).unwrap();
            work_ends.await.unwrap();
            Ok::<_, Error>(())
        };
        async move { job.run(work).await }
    });
    started.await.unwrap();

    let vacuum = server.client().await;
    let tables = "lockkeeper.entry, lockkeeper.record, lockkeeper.counter, lockkeeper.session";
    vacuum.sql(&format!("BEGIN; LOCK TABLE {tables}")).await;
    end_work.send(()).unwrap();
    drop(held);
    start_every_call(&keeper, &url);

    let waiting = "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    let is_writing_mark = async || server.sql(waiting).await.iter().any(|query| query.contains("'mark'"));
    wait_until("the write of the mark", LONG_TIMEOUT, is_writing_mark).await;
    tokio::time::sleep(LONGEST_WAIT + Duration::from_secs(2)).await;
    let overdue = format!("{waiting} AND query_start < now() - interval '{LONGEST_WAIT:?}'");
    let overdue = server.sql(&overdue).await;
    assert_in_time!(overdue.is_empty(), "{overdue:#?}");

    vacuum.sql("COMMIT").await;
    assert_eq!(running.await.unwrap().unwrap(), Some(()));
    assert_eq!(job.run(async |_| Ok::<_, Error>(())).await.unwrap(), None);
}
