//! Converts etcd's gRPC errors into `StepError`s.
//!
//! Each error says whether the request may have had an effect, and its message tells the operator what to do. etcd uses
//! one status code for many errors, so most of them are recognized by their text.

use std::error::Error;
use std::iter::successors;

use tonic::{Code, ConnectError, Status};

use crate::engine::{Cause, StepError};
use crate::error::Refusal;

const LEASE_NOT_FOUND: &str = "requested lease not found";
const NO_LEADER: &str = "no leader";

/// Whether logging in again may help.
///
/// These errors mean that the auth token has expired, was issued before a change of the users or permissions, or is
/// missing.
pub(super) fn needs_login(status: &Status) -> bool {
    let texts = [
        "invalid auth token",
        "revision of auth store is old",
        "revision in header is old",
        "user name is empty",
    ];
    texts.iter().any(|text| status.message().ends_with(text))
}

/// Whether the server does not know the etcd lease that the request names.
pub(super) fn is_lease_gone(error: &StepError) -> bool {
    matches!(&error.cause, Cause::Refused(_, text) if text.contains(LEASE_NOT_FOUND))
}

/// Whether the member has rejected the request because it knows of no leader, as during an election.
pub(super) fn has_no_leader(error: &StepError) -> bool {
    matches!(&error.cause, Cause::Unreachable(text) if text.ends_with(NO_LEADER))
}

/// Whether the error is a problem of this member or its connection, so that another member may succeed.
pub(super) fn is_member_fault(error: &StepError) -> bool {
    error.is_unanswered() || matches!(error.cause, Cause::Tls(..))
}

/// The error for a reply that lacks a part which the request asked for. The request may have run.
pub(super) fn incomplete_reply() -> StepError {
    StepError::possible(Cause::Unreachable("the reply is incomplete".to_owned()))
}

/// Converts the failure of a request to `member`.
pub(super) fn to_error(member: &str, status: &Status) -> StepError {
    // tonic also reports a failed connection as a `Status`. Only such a status has an underlying error as its `source`.
    // One without it is taken to be the server's reply.
    if let Some(source) = status.source() {
        return transport_error(member, source);
    }

    let message = status.message();
    let text = message.trim_start_matches("etcdserver: ");
    let unreachable = || Cause::Unreachable(format!("{member}: {text}"));
    let refused = |refusal, advice: &str| Cause::Refused(refusal, format!("{member}: {text}; {advice}"));
    let denied = |advice| StepError::none(refused(Refusal::Permission, advice));

    match (status.code(), text) {
        // This member cannot serve requests, but another may. A learner is a member that does not vote yet.
        (_, NO_LEADER | "rpc not supported for learner") => StepError::none(unreachable()),
        (_, LEASE_NOT_FOUND) => StepError::none(refused(Refusal::NotReady, "the next request opens a new session")),
        (_, "too many requests") => StepError::none(refused(Refusal::NotReady, "the cluster is overloaded")),
        // A compaction came between two pages of a read. The step may have written before that read.
        (_, "mvcc: required revision has been compacted") => StepError::possible(refused(
            Refusal::NotReady,
            "the next read starts at the newest revision",
        )),
        (_, "user name is empty") => denied("put a user into the URL, and give a password"),
        _ if text.starts_with("authentication failed") => {
            denied("check the user and the password, which may be missing")
        }
        _ if needs_login(status) => StepError::none(refused(Refusal::NotReady, "the next request logs in again")),
        (Code::PermissionDenied, _) => denied(
            "grant the user's role readwrite on the prefix in the URL, or else on the prefixes NAME/, \
             NAME:lockkeeper_mark and lockkeeper_",
        ),
        // etcd's database has reached its size quota. The write that exceeded the quota may have been applied despite
        // this error.
        (_, "mvcc: database space exceeded") => StepError::possible(refused(
            Refusal::OutOfMemory,
            "run etcdctl compaction, defrag and alarm disarm, and start etcd with --auto-compaction-retention",
        )),
        (_, "too many operations in txn request") => StepError::none(refused(
            Refusal::Other,
            "use fewer names or permits in one call, or raise etcd's --max-txn-ops",
        )),
        (Code::Unimplemented, _) => StepError::none(refused(
            Refusal::TooOld,
            "check that this is the client port of etcd 3.4 or later",
        )),
        (Code::InvalidArgument, _) => StepError::none(refused(Refusal::Other, "check the server's limits")),
        (Code::OutOfRange | Code::ResourceExhausted | Code::DataLoss, _) => {
            StepError::possible(refused(Refusal::Other, "check the server's log"))
        }
        _ => StepError::possible(unreachable()),
    }
}

/// Converts a failure of the connection to `member`.
pub(super) fn transport_error(member: &str, error: &(dyn Error + 'static)) -> StepError {
    let chain = || successors(Some(error), |&error| error.source());
    let detail = format!("{member}: {}", chain().last().unwrap_or(error));

    // Only a failure to connect proves that the request was never sent.
    if chain().any(|error| error.is::<ConnectError>()) {
        return StepError::not_sent(detail);
    }
    StepError::possible(Cause::Unreachable(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_during_a_read_is_transient() {
        let status = Status::out_of_range("etcdserver: mvcc: required revision has been compacted");
        assert!(to_error("member", &status).is_transient());
        assert!(!to_error("member", &Status::out_of_range("another error")).is_transient());
    }
}
