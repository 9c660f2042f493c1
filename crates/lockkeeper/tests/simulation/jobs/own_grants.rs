//! A machine starts a job while an earlier grant of its own may still be on the server.

use std::time::Duration;

use lockkeeper::simulation::{Fault, Matcher};
use lockkeeper::{Effect, Error, JobLock, Refusal};
use tokio::time::sleep;

use super::{PERIOD, starts};
use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{Started, acquires, ms, releases, secs};

#[test(paused)]
async fn a_grant_that_was_cancelled_or_had_expired_does_not_refuse_its_own_machine() {
    for is_cancelled in [true, false] {
        let machine = Fleet::on(None, 1).machine();
        let job = machine.job.at_most(secs(1));
        machine.link.on(acquires("job")).nth(1).delay_replies(ms(1_500));
        machine.link.on(releases("job")).times(3).refuse_connections();
        if is_cancelled {
            tokio::time::timeout(ms(10), starts(&job)).await.unwrap_err();
        }
        assert_eq!(starts(&job).await, Ok(true), "cancelled: {is_cancelled}");
    }
}

#[test(paused, model = STORES)]
async fn an_unlock_that_is_no_longer_polled_does_not_stop_later_runs(store: Store) {
    let fleet = Fleet::on(store, 1);
    let job = fleet.machine().job;
    let run = job.try_start().await.unwrap().started().unwrap();
    let mut unlocking = Box::pin(run.unlock());
    assert!(futures_util::poll!(&mut unlocking).is_pending());
    assert_eq!(starts(&job).await, Ok(false));
    sleep(PERIOD * 2).await;
    assert_eq!(starts(&job).await, Ok(true));
}

/// However long the release fails, nobody has run the job. So no call may report that it was skipped.
#[test(paused)]
async fn a_call_that_its_own_lost_grant_refuses_fails() {
    for wait in [None, Some(Duration::ZERO), Some(ms(500))] {
        let machine = Fleet::on(None, 1).machine();
        let job = wait.into_iter().fold(machine.job, JobLock::max_wait);
        machine.link.on(acquires("job")).nth(1).lose_replies();
        let failing = machine.link.on(releases("job")).refuse_connections();
        tokio::time::timeout(ms(10), starts(&job)).await.unwrap_err();
        sleep(secs(60)).await;
        let outcome = starts(&job).await;
        assert!(
            outcome.as_ref().is_err_and(Error::is_unreachable),
            "{wait:?}: {outcome:?}"
        );
        failing.remove();
        sleep(secs(2)).await;
        assert_eq!(starts(&job).await, Ok(true), "{wait:?}");
        assert_eq!(starts(&job).await, Ok(false), "{wait:?}");
    }
}

#[test(paused)]
async fn a_failing_revocation_does_not_hide_why_the_server_refuses() {
    let machine = Fleet::on(None, 1).machine();
    machine.link.on(acquires("job")).nth(1).lose_replies();
    machine.link.on(releases("job")).refuse(Refusal::ReadOnly);
    tokio::time::timeout(ms(10), starts(&machine.job)).await.unwrap_err();
    machine.link.on(acquires("job")).refuse(Refusal::ReadOnly);
    let outcome = starts(&machine.job).await;
    assert!(matches!(outcome, Err(Error::Refused { .. })), "{outcome:?}");
}

/// The lease decides how many tries fit into the call, and where the last one is cut short.
#[test(paused)]
async fn a_call_whose_grant_was_lost_reports_a_possible_effect() {
    for (lease, fault) in (3..30).flat_map(|lease| [(lease, Fault::Lose), (lease, Fault::RefuseConnection)]) {
        let fleet = Fleet::on(None, 1);
        let job = fleet.machine().job.at_most(secs(lease));
        fleet
            .network
            .choose(move |call| Some(if call.at < secs(1) { Fault::LoseReply } else { fault }));
        let error = starts(&job).await.unwrap_err();
        assert_eq!(error.effect(), Effect::Possible, "{lease}, {fault:?}: {error:?}");
    }
}

#[test(paused)]
async fn a_refusal_after_a_lost_grant_reports_both() {
    for refusal in [Refusal::ReadOnly, Refusal::Permission] {
        let machine = Fleet::on(None, 1).machine();
        let job = machine.job.at_most(secs(3));
        machine.link.on(releases("job")).refuse_connections();
        let losing = machine.link.on(acquires("job")).lose_replies();
        let (outcome, ()) = tokio::join!(starts(&job), async {
            sleep(secs(1)).await;
            losing.remove();
            machine.link.on(acquires("job")).refuse(refusal);
        });
        let error = outcome.unwrap_err();
        assert!(matches!(error, Error::Refused { .. }), "{error:?}");
        assert_eq!(error.effect(), Effect::Possible);
    }
}

#[test(paused)]
async fn closing_names_a_job_whose_grant_was_lost() {
    let machine = Fleet::on(None, 1).machine();
    machine.link.on(Matcher::requests()).lose_replies();
    starts(&machine.job).await.unwrap_err();
    assert_eq!(machine.keeper.close().await.unconfirmed, ["job"]);
}
