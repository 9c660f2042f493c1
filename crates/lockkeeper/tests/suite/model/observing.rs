//! Metrics and `Debug` output. Logs need a separate binary: see `tests/log_canary.rs`.

use std::time::Duration;

use lockkeeper::{Keeper, Lease};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::fixture::spawn;

/// Produces a lock, a busy try, a timeout, a local hand-off, a loss and a cancelled call.
async fn exercise_the_library(keeper: &Keeper, owners: &mut Vec<String>) {
    let mutex = keeper.mutex("seen\nFORGED");
    let guard = mutex.lock().await.unwrap();
    owners.push(guard.owner().to_owned());
    drop(mutex.try_lock().await.unwrap_err());
    drop(mutex.clone().wait(Duration::from_millis(20)).lock().await.unwrap_err());
    let mut wait = Box::pin(mutex.lock());
    std::future::poll_fn(|cx| std::task::Poll::Ready(wait.as_mut().poll(cx).is_pending())).await;
    drop(wait);
    tokio::join!(async { drop(mutex.lock().await.unwrap()) }, async {
        guard.unlock().await.unwrap();
        owners.push(mutex.lock().await.unwrap().owner().to_owned());
    });
    let short = keeper
        .mutex("short")
        .lease(Lease::fixed(Duration::from_millis(60)))
        .lock()
        .await
        .unwrap();
    owners.push(short.owner().to_owned());
    short.lost().await;
    drop(format!("{short:?} {keeper:?} {mutex:?} {:?}", short.handle()));
}

fn in_a_runtime<T>(work: impl AsyncFnOnce() -> T) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(work())
}

#[test]
fn debug_output_hides_owner_ids() {
    in_a_runtime(async || {
        let guard = Keeper::embedded().mutex("shown").lock().await.unwrap();
        let number = guard.owner().split_once(':').unwrap().1.to_owned();
        assert!(!format!("{guard:?}").contains(&number));
    });
}

/// Checks that the exporter's page has these samples.
fn assert_exported(exporter: &PrometheusRecorder, samples: &[&str]) {
    let page = exporter.handle().render();
    for sample in samples {
        assert!(page.lines().any(|line| line == *sample), "no {sample} in:\n{page}");
    }
}

#[test]
fn metrics_count_what_happened() {
    let exporter = PrometheusBuilder::new().build_recorder();
    in_a_runtime(async || {
        // The keeper stays with this recorder, even where it is not installed.
        let keeper = metrics::with_local_recorder(&exporter, Keeper::embedded);
        assert_exported(&exporter, &["lockkeeper_acquired_total 0"]);
        exercise_the_library(&keeper, &mut Vec::new()).await;
    });
    let samples = [
        "lockkeeper_acquired_total 4",
        "lockkeeper_busy_total 1",
        "lockkeeper_timed_out_total 1",
        "lockkeeper_lost_total{reason=\"deadline\"} 1",
        "lockkeeper_hold_seconds_count 4",
        "lockkeeper_wait_seconds_count 5",
    ];
    assert_exported(&exporter, &samples);
}

#[test]
fn an_exporter_that_is_installed_after_the_keeper_gets_the_totals() {
    let exporter = PrometheusBuilder::new().build_recorder();
    in_a_runtime(async || {
        let keeper = Keeper::embedded();
        exercise_the_library(&keeper, &mut Vec::new()).await;
        let _installed = metrics::set_default_local_recorder(&exporter);
        drop(keeper.mutex("later").lock().await.unwrap());
    });
    let samples = [
        "lockkeeper_acquired_total 5",
        "lockkeeper_busy_total 1",
        "lockkeeper_hold_seconds_count 1",
    ];
    assert_exported(&exporter, &samples);
}

#[test]
fn stats_need_no_recorder() {
    in_a_runtime(async || {
        let keeper = Keeper::embedded();
        exercise_the_library(&keeper, &mut Vec::new()).await;
        let stats = keeper.stats();
        let totals = [stats.acquired, stats.busy, stats.timed_out, stats.failed, stats.lost];
        assert_eq!((totals, stats.held, stats.waiting), ([4, 1, 1, 0, 1], 0, 0));

        let lock = keeper.rwlock("prices");
        let _readers = (lock.read().await.unwrap(), lock.read().await.unwrap());
        spawn(async move { lock.write().await });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!((keeper.stats().held, keeper.stats().waiting), (2, 1));
        assert_eq!(keeper.embedded_peer().unwrap().stats().acquired, 0);
    });
}

#[test]
fn the_guide_names_the_versions_in_use() {
    let (manifest, guide) = (
        include_str!("../../../../../Cargo.toml"),
        include_str!("../../../src/guide/observing.md"),
    );
    for name in ["metrics", "metrics-exporter-prometheus"] {
        let (_, entry) = manifest.split_once(&format!("\n{name} = ")).unwrap();
        let wanted = format!("`{name}` {}", entry.split('"').nth(1).unwrap());
        assert!(guide.contains(&wanted), "the guide does not name {wanted}");
    }
}
