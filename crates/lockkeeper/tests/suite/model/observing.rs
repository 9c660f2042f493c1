//! Metrics and `Debug` output. Logs need a separate binary: see `tests/log_canary.rs`.
//!
//! `exercise_the_library` acquires four holds, of which one is lost at its deadline. It also makes one busy try,
//! and one call that times out.

use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use lockkeeper::{Error, JobRun, Keeper, ManualClock, Unlocked};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::fixture::events::exercise_the_library;
use crate::fixture::{runs, spawn, wait_for_quiet_waiters};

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
        // The four grants and the timeout.
        "lockkeeper_wait_seconds_count 5",
    ];
    assert_exported(&exporter, &samples);
}

#[test(paused)]
async fn a_handles_label_is_on_its_counters_and_histograms() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let keeper = Keeper::embedded();

    let orders = keeper.mutex("order:1").label("orders");
    let guard = orders.lock().await.unwrap();
    assert!(orders.try_lock().await.is_err());
    keeper.force_unlock("order:1").await.unwrap();
    assert!(guard.unlock().await.is_err());

    drop(keeper.multi_lock(["a", "b"]).label("exports").lock().await.unwrap());
    drop(keeper.mutex("plain").lock().await.unwrap());

    let samples = [
        "lockkeeper_acquired_total 1",
        "lockkeeper_acquired_total{label=\"orders\"} 1",
        "lockkeeper_acquired_total{label=\"exports\"} 2",
        "lockkeeper_busy_total{label=\"orders\"} 1",
        "lockkeeper_lost_total{reason=\"gone\",label=\"orders\"} 1",
        "lockkeeper_lost_total{reason=\"gone\",label=\"exports\"} 0",
        "lockkeeper_hold_seconds_count{label=\"orders\"} 1",
        "lockkeeper_wait_seconds_count{label=\"exports\"} 2",
    ];
    assert_exported(&exporter, &samples);
}

#[test(paused)]
async fn a_hold_that_is_handed_off_counts_for_the_label_of_its_new_holder() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let keeper = Keeper::builder().clock(ManualClock::new()).embedded();
    let first = keeper.mutex("a").lock().await.unwrap();
    let [second, third] = ["second", "third"].map(|label| {
        let mutex = keeper.mutex("a").label(label);
        spawn(async move { mutex.lock().await })
    });
    wait_for_quiet_waiters(&keeper, 2).await;

    drop(first);
    let handed_off = second.await.unwrap().unwrap().unlock().await;
    assert_eq!(handed_off.unwrap(), Unlocked::HandedOff);
    let third = third.await.unwrap().unwrap();
    keeper.force_unlock("a").await.unwrap();
    third.unlock().await.unwrap_err();

    let samples = [
        "lockkeeper_hold_seconds_count{label=\"second\"} 1",
        "lockkeeper_hold_seconds_count{label=\"third\"} 1",
        "lockkeeper_lost_total{reason=\"gone\",label=\"second\"} 0",
        "lockkeeper_lost_total{reason=\"gone\",label=\"third\"} 1",
    ];
    assert_exported(&exporter, &samples);
}

#[test]
fn only_the_reasons_that_can_be_counted_are_registered() {
    let exporter = PrometheusBuilder::new().build_recorder();
    in_a_runtime(async || drop(metrics::with_local_recorder(&exporter, Keeper::embedded)));

    let page = exporter.handle().render();
    let series = page
        .lines()
        .filter_map(|line| line.strip_prefix("lockkeeper_lost_total{reason=\""));
    let mut reasons: Vec<_> = series.filter_map(|rest| rest.split('"').next()).collect();
    reasons.sort_unstable();
    assert_eq!(reasons, ["closed", "deadline", "gone", "max_hold", "renewal_failed"]);
}

#[test]
fn an_exporter_that_is_installed_after_the_keeper_gets_the_totals() {
    let exporter = PrometheusBuilder::new().build_recorder();
    in_a_runtime(async || {
        let keeper = Keeper::embedded();
        exercise_the_library(&keeper, &mut Vec::new()).await;

        // The exporter is installed only now.
        let _installed = metrics::set_default_local_recorder(&exporter);
        drop(keeper.mutex("later").lock().await.unwrap());
    });

    // The counters include what happened before the exporter came. The histogram has only the later hold.
    let samples = [
        "lockkeeper_acquired_total 5",
        "lockkeeper_busy_total 1",
        "lockkeeper_hold_seconds_count 1",
    ];
    assert_exported(&exporter, &samples);
}

#[test(paused)]
async fn a_gauge_shows_whether_this_process_leads() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);

    // Waits until both loops have noticed a change, and checks their gauges.
    let assert_both = async |value: u8| {
        tokio::time::sleep(Duration::from_secs(40)).await;
        for name in ["lead", "stand"] {
            assert_exported(&exporter, &[&format!("lockkeeper_leader{{name=\"{name}\"}} {value}")]);
        }
    };

    let keeper = Keeper::embedded();

    // A single `campaign` exports no gauge, as the last line checks. Only `lead` and `stand` do.
    let _single_term = keeper.election("campaign").campaign().await.unwrap();

    keeper.set_embedded_reachable(false).unwrap();
    spawn(keeper.election("lead").lead(|_| pending::<Result<(), Error>>()));
    let _candidacy = keeper.election("stand").stand().unwrap();

    // Both lead exactly while the keeper can reach its engine.
    for is_reachable in [false, true, false, true] {
        keeper.set_embedded_reachable(is_reachable).unwrap();
        assert_both(is_reachable.into()).await;
    }

    keeper.close().await;
    assert_both(0).await;
    assert!(!exporter.handle().render().contains("campaign"));
}

/// The metrics of the job named "job": its mark, and the number of its loop's runs with each result.
#[derive(Default)]
struct JobMetrics {
    /// The latest due time that has run, in seconds.
    mark: u32,
    succeeded: u32,
    failed: u32,
    interrupted: u32,
    unrecorded: u32,
}

impl JobMetrics {
    fn assert_exported_by(&self, exporter: &PrometheusRecorder) {
        let gauge = format!("lockkeeper_job_mark_timestamp_seconds{{name=\"job\"}} {}", self.mark);
        for (result, count) in [
            ("succeeded", self.succeeded),
            ("failed", self.failed),
            ("interrupted", self.interrupted),
            ("unrecorded", self.unrecorded),
        ] {
            let counter = format!("lockkeeper_job_runs_total{{name=\"job\",result=\"{result}\"}} {count}");
            assert_exported(exporter, &[&gauge, &counter]);
        }
    }
}

#[test]
async fn a_repeated_job_exports_its_mark_and_its_runs() {
    const PERIOD: Duration = Duration::from_secs(100);
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);

    let clock = ManualClock::new();
    let keeper = Keeper::builder().clock(clock.clone()).embedded();
    let job = keeper.job("job").once_per(PERIOD);

    let advance = async |seconds| clock.advance(Duration::from_secs(seconds)).await;

    // A single run exports nothing.
    clock.advance(PERIOD).await;
    runs(&job).await.unwrap();
    assert!(!exporter.handle().render().contains("lockkeeper_job"));

    // The work of the loop depends on the time at which it is due.
    let own = keeper.clone();
    let work = async move |run: JobRun| match run.due().duration_since(UNIX_EPOCH)?.as_secs() {
        300 => anyhow::bail!("the disk is full"),
        500 => Ok(own.set_embedded_reachable(false)?),
        600 => pending().await,
        _ => Ok(()),
    };
    spawn(job.clone().repeat(work));

    // The clock is at 100 s, and the job is due every 100 s. The loop finds the mark of the single run.
    let mut expected = JobMetrics {
        mark: 100,
        ..JobMetrics::default()
    };
    advance(1).await;
    expected.assert_exported_by(&exporter);

    // The run at 200 s succeeds.
    advance(100).await;
    expected.mark = 200;
    expected.succeeded = 1;
    expected.assert_exported_by(&exporter);

    // The run at 300 s fails, so the mark stays.
    advance(100).await;
    expected.failed = 1;
    expected.assert_exported_by(&exporter);

    // At 301 s an operator repeats the failed run. That moves the mark, but counts as no run of the loop.
    runs(&job).await.unwrap();
    advance(60).await;
    expected.mark = 300;
    expected.assert_exported_by(&exporter);

    // At 361 s a single run does the work that is due at 400 s, ahead of the loop.
    runs(&job.due(UNIX_EPOCH + 4 * PERIOD)).await.unwrap();
    advance(40).await;
    expected.mark = 400;
    expected.assert_exported_by(&exporter);

    // The run at 500 s cuts its keeper off, so it cannot be recorded before the next is due.
    advance(200).await;
    expected.unrecorded = 1;
    expected.assert_exported_by(&exporter);
    keeper.set_embedded_reachable(true).unwrap();

    // The run at 600 s never ends. It counts only when the loss of its lock interrupts it.
    advance(50).await;
    expected.assert_exported_by(&exporter);

    keeper.force_unlock("job").await.unwrap();
    advance(20).await;
    expected.interrupted = 1;
    expected.assert_exported_by(&exporter);
}

#[test]
async fn the_gauge_follows_a_first_run_by_hand() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let clock = ManualClock::new();
    let minute = Duration::from_mins(1);
    let keeper = Keeper::builder().clock(clock.clone()).embedded();
    let job = keeper.job("job").once_per(10 * minute);

    clock.advance(10 * minute).await;
    spawn(job.clone().repeat(|_| pending::<Result<(), Error>>()));
    clock.advance(minute).await;

    // The loop waits for the next period, and reads a missing mark once a minute. This run is for the time 600 s.
    assert!(runs(&job).await.unwrap());
    clock.advance(2 * minute).await;
    assert_exported(&exporter, &["lockkeeper_job_mark_timestamp_seconds{name=\"job\"} 600"]);
}

#[test]
async fn the_gauge_of_the_due_time_stays_until_a_run_succeeds() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let assert_due = |value| {
        let line = format!("lockkeeper_job_due_timestamp_seconds{{name=\"job\"}} {value}");
        assert_exported(&exporter, &[&line]);
    };
    let clock = ManualClock::new();
    let minute = Duration::from_mins(1);
    let job = Keeper::builder().clock(clock.clone()).embedded().job("job");
    let job = job.once_per(10 * minute).tries(1);
    let start = || spawn(job.clone().repeat(async |_| Err::<(), _>(Error::Closed)));

    // A new job owes its first time, and its failures change nothing.
    let repeating = start();
    for _ in 0..2 {
        clock.advance(6 * minute).await;
        assert_due("600");
    }

    assert!(runs(&job).await.unwrap());
    clock.advance(2 * minute).await;
    assert_due("1200");

    repeating.abort();
    clock.advance(18 * minute).await;
    assert_due("NaN");

    // A loop that starts finds the first time after the mark.
    start();
    clock.advance(minute).await;
    assert_due("1200");
}

#[test]
async fn the_gauge_of_failed_tries_ends_with_its_loop() {
    let exporter = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&exporter);
    let clock = ManualClock::new();
    let minute = Duration::from_mins(1);
    let job = Keeper::builder().clock(clock.clone()).embedded().job("job");
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let failing = async |_| Err::<(), _>(Error::Closed);
    let repeating = spawn(job.once_per(10 * minute).tries(1).repeat_until(stopped, failing));
    clock.advance(11 * minute).await;
    assert_exported(&exporter, &["lockkeeper_job_failed_tries{name=\"job\"} 1"]);

    drop(stop);
    repeating.await.unwrap().unwrap();

    assert_exported(&exporter, &["lockkeeper_job_failed_tries{name=\"job\"} 0"]);
}

#[test]
fn stats_need_no_recorder() {
    in_a_runtime(async || {
        let keeper = Keeper::embedded();
        exercise_the_library(&keeper, &mut Vec::new()).await;
        let stats = keeper.stats();

        assert_eq!(stats.acquired, 4);
        assert_eq!(stats.busy, 1);
        assert_eq!(stats.timed_out, 1);
        assert_eq!(stats.failed, 0);
        assert_eq!(stats.lost, 1);
        assert_eq!(stats.held, 0);
        assert_eq!(stats.waiting, 0);

        let lock = keeper.rwlock("prices");
        let _readers = (lock.read().await.unwrap(), lock.read().await.unwrap());
        spawn(async move { lock.write().await });
        tokio::time::sleep(Duration::from_secs(1)).await;

        assert_eq!(keeper.stats().held, 2);
        assert_eq!(keeper.stats().waiting, 1);
        assert_eq!(keeper.embedded_peer().unwrap().stats().acquired, 0);
    });
}

#[test]
fn the_guide_names_the_versions_in_use() {
    let manifest = include_str!("../../../../../Cargo.toml");
    let guide = include_str!("../../../src/guide/monitoring.md");

    for name in ["metrics", "metrics-exporter-prometheus"] {
        let (_, entry) = manifest.split_once(&format!("\n{name} = ")).unwrap();
        let (without_patch, _) = entry.split('"').nth(1).unwrap().rsplit_once('.').unwrap();
        let wanted = format!("`{name}` {without_patch}");
        assert!(guide.contains(&wanted), "the guide does not name {wanted}");
    }
}
