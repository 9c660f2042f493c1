//! The span in which work runs under a lock.

use std::time::Duration;

use lockkeeper::{Error, HoldView, Keeper, Token};
use tokio::task::yield_now;
use tokio::time::sleep;
use tracing::Instrument;

use crate::fixture::{Warnings, hourly, secs, spawn};

/// Logs before its future exists, and after an `.await`.
fn work(token: Token) -> impl Future<Output = Result<(), Error>> {
    tracing::info!("before {token}");
    async move {
        yield_now().await;
        tracing::info!("after {token}");
        Ok(())
    }
}

#[test(paused)]
async fn work_runs_in_a_span_with_its_name_and_token() {
    let log = Warnings::collect();
    let keeper = Keeper::embedded();
    let request = async {
        let run = async |hold: HoldView| work(hold.token()).await.map(|()| hold.token());
        let token = keeper.mutex("run").run(run).await.unwrap();
        keeper.mutex("carry").carry(|hold| work(hold.token())).await.unwrap();
        let job = hourly(&keeper, "job");
        job.run(|run| work(run.hold().token())).await.unwrap();
        token
    };
    let token = request.instrument(tracing::info_span!("request")).await;

    spawn(keeper.election("lead").lead(|hold| work(hold.token())));
    let every_second = keeper.job("repeat").once_per(secs(1));
    spawn(every_second.repeat(|run| work(run.hold().token())));
    sleep(Duration::from_millis(1_001)).await;

    assert_eq!(log.count_info(&format!("hold{{name=run token={token}}}")), 2);
    for name in ["run", "carry", "job"] {
        assert_eq!(
            log.count_info(&format!("request:hold{{name={name} token=")),
            2,
            "{name}"
        );
    }
    for name in ["lead", "repeat"] {
        assert!(log.count_info(&format!(" hold{{name={name} token=")) >= 2, "{name}");
    }
}
