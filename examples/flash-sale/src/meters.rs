//! Metrics: Lockkeeper's own, the requests, and the sales.

use crate::sale::Strategy;
use metrics::{counter, histogram};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use std::sync::OnceLock;
use std::time::Duration;

/// Histogram buckets in seconds, ranging from a local hand-off to a wait that times out.
const BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// Returns the global recorder, installing it on the first call.
pub(crate) fn recorder() -> Result<PrometheusHandle, BuildError> {
    static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();
    if let Some(handle) = RECORDER.get() {
        return Ok(handle.clone());
    }

    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)?
        .build_recorder();
    let handle = RECORDER.get_or_init(|| recorder.handle());

    // This fails if a concurrent call has already installed its recorder, which then stays.
    let _ = metrics::set_global_recorder(recorder);

    metrics::describe_counter!("flash_sale_purchases_total", "Purchases by strategy and result");
    metrics::describe_gauge!("flash_sale_waiting", "Buyers waiting in this process");
    metrics::describe_gauge!("flash_sale_served", "Buyers being served in this process");
    metrics::describe_counter!("http_requests_total", "Requests answered, by route and status");
    metrics::describe_histogram!("http_request_duration_seconds", "Time to answer, by route");
    Ok(handle.clone())
}

/// Counts a purchase by its result.
pub(crate) fn purchase(strategy: Strategy, result: &'static str) {
    counter!("flash_sale_purchases_total", "strategy" => strategy.name(), "result" => result).increment(1);
}

/// Records a request. `route` is the matched pattern, so clients cannot create labels by inventing paths.
pub(crate) fn request(method: &'static str, route: &str, status: u16, time: Duration) {
    let route = route.to_owned();
    histogram!("http_request_duration_seconds", "route" => route.clone()).record(time);
    counter!("http_requests_total", "method" => method, "route" => route, "status" => status.to_string()).increment(1);
}
