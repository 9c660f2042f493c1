//! Metrics and `Debug` output. Logs need a separate binary: see `tests/log_canary.rs`.

use std::time::Duration;

use lockkeeper::Keeper;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::fixture::events::exercise_the_library;
use crate::fixture::spawn;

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
