//! A read must find a hold that lasts from before its call until after its result.

use lockkeeper_redis_model::Request;

use super::case::Case;
use super::exceptions::Exception;
use super::rivals::has_trusted_former_replica;
use super::{Finding, Verdict};
use crate::fixture::story::script_of;

/// Judges a `read` that has found no holder, although there was this `hold`.
pub(super) fn judge(read: &Case<'_>, hold: &Case<'_>) -> Finding {
    let (name, end) = (&read.hold.name, read.hold.until);
    let is_read = |request: &&Request| {
        request.time <= end && (request.is("PTTL") || script_of(request).is_some_and(|it| it.starts_with("inspect")))
    };
    let Some(&Request { node, time, .. }) = read.requests().filter(is_read).last() else {
        return Finding::violation(format!("{name:?} is found free at {end:?} without a request"));
    };

    let verdict = if read.reign(node, time).is_none() {
        Verdict::Excepted(Exception::ReadOnReplica)
    } else if has_trusted_former_replica(read, node, time) {
        Verdict::Violation
    } else if hold.lossy_restarts(end).next().is_some() || hold.has_had_two_masters(end) {
        Verdict::Excepted(Exception::ReadAfterLoss)
    } else {
        Verdict::Violation
    };

    let (reader, holder) = (read.hold.process, hold.hold.process);
    Finding {
        verdict,
        what: format!("keeper {reader} finds {name:?} free on node {node} at {end:?}, while keeper {holder} holds it"),
    }
}
