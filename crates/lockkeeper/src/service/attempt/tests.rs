//! Which remote hand-offs an attempt accepts without a request.

use super::*;
use crate::backend::embedded::EmbeddedEngine;
use crate::backend::embedded::tests::Foreign;
use crate::backend::recipes::message::remote_grant;
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::{MUTEX, RemoteGrant};
use crate::service::executor::Executor;

/// A request for the default lease.
pub(crate) fn request(wait_timeout: WaitTimeout) -> Request {
    let spec = HoldSpec {
        terms: Lease::default().terms(None).unwrap(),
        max_hold: None,
        candidate: None,
        permits: 1,
        is_for_job: false,
    };
    Request {
        spec,
        total_permits: None,
        label: None,
        polling: None,
        attempt_limit: None,
        wait_timeout,
        will_wait: wait_timeout != WaitTimeout::Try,
    }
}

/// `handed_off` returns a grant if it trusts the message, and `None` if a request must confirm the hand-off.
#[test(paused)]
async fn a_handoff_with_extra_tokens_or_after_a_long_sleep_or_a_failed_request_must_be_confirmed() {
    let server = Arc::new(EmbeddedEngine::new());
    let executor = Executor::shared(tokio::runtime::Handle::current());
    let core = Core::new(
        ProcessId::random(),
        Arc::<EmbeddedEngine>::clone(&server),
        executor,
        Settings::default(),
    );

    let target = Arc::new(Target::new(&MUTEX, Name::new("seat").unwrap()));
    let request = request(WaitTimeout::Unlimited);
    let [holder, waiter] = [(); 2].map(|()| Arc::new(Attempt::new(&core, &target, &request, 1)));

    // The holder gets the lock, and the waiter gets a busy reply.
    let retry_deadline = RetryDeadline::until(Moment::MAX, core.now());
    holder.run_in_turn(&core, RequestClass::Waiter, retry_deadline).await;
    waiter.run_in_turn(&core, RequestClass::Waiter, retry_deadline).await;

    // A hand-off of one token at the time of that reply is trusted. A token is a server time in microseconds.
    let busy_at_micros = waiter.replied_at().unwrap();
    let lease_ends_ms = busy_at_micros / 1_000 + 10_000;
    let message = remote_grant(busy_at_micros, 1, lease_ends_ms, Duration::from_secs(10));
    assert!(waiter.handed_off(message, core.now()).is_some());

    let more_tokens_than_asked_for = RemoteGrant { block: 2, ..message };
    assert!(waiter.handed_off(more_tokens_than_asked_for, core.now()).is_none());

    // The same hand-off, but ten minutes after the busy reply, which is far longer than its lease.
    let late = RemoteGrant {
        first_token: busy_at_micros + 600_000_000,
        ends: lease_ends_ms + 600_000,
        ..message
    };
    let ten_minutes_later = core.now().plus(Duration::from_mins(10));
    assert!(waiter.handed_off(late, ten_minutes_later).is_none());

    // A key of another type makes the waiter's next request fail. Then even the first message is not trusted.
    server.put_foreign("seat", Foreign::List, None);
    waiter.run_in_turn(&core, RequestClass::Waiter, retry_deadline).await;
    assert!(waiter.handed_off(message, core.now()).is_none());
}
