//! Converts the errors of the ZooKeeper driver into `StepError`s.
//!
//! Each error says whether the request may have had an effect, and its message tells the operator what to do.

use zookeeper_client::Error as DriverError;

use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// The message for a transaction that would make the paths of its session's nodes too long in total. The servers could
/// crash when such a session ends (see `size.rs`).
///
/// Lockkeeper raises that error itself, as the driver's `BadArguments`, and `step_error` recognizes it by this text.
pub(super) const SESSION_FULL: &str = "one keeper may have 1 MB of paths on ZooKeeper, which is about 8,000 holds, \
    waiters and permits with short names; release some, limit concurrent calls, or spread them over more keepers";

pub(super) type DriverResult<T> = Result<T, DriverError>;

/// Turns the error for a missing node into `None`.
pub(super) fn if_present<T>(result: DriverResult<T>) -> DriverResult<Option<T>> {
    match result {
        Err(DriverError::NoNode) => Ok(None),
        result => result.map(Some),
    }
}

/// Classifies the failure of a request to the server at `address`. Any unknown error counts as a lost reply.
pub(super) fn step_error(error: &DriverError, address: &str) -> StepError {
    let (refusal, remedy) = match error {
        DriverError::NoAuth | DriverError::InvalidAcl => (
            Refusal::Permission,
            "check the user and the password, and that the ACLs of the URL's path and its children grant them cdrwa",
        ),
        DriverError::AuthFailed => (
            Refusal::Permission,
            "use a password (the digest scheme) or a client certificate; SASL is not supported",
        ),
        DriverError::Unimplemented => (Refusal::TooOld, "use ZooKeeper 3.6 or later"),
        DriverError::Throttled => (Refusal::NotReady, "retry later"),
        DriverError::QuotaExceeded => (Refusal::Other, "raise the quota with setquota"),
        DriverError::BadArguments(text) if **text == SESSION_FULL => {
            return StepError::refused(Refusal::SessionFull, SESSION_FULL.to_owned());
        }
        DriverError::BadArguments(_) => (Refusal::Other, "use fewer or shorter names, or fewer permits"),
        DriverError::NoChildrenForEphemerals
        | DriverError::NoNode
        | DriverError::NodeExists
        | DriverError::NotEmpty => (
            Refusal::Other,
            "another program uses this node, perhaps as a lock; find out which, and leave the node as it is",
        ),
        // The driver reports this for the requests of a connection that the client has closed.
        DriverError::UnexpectedError(_) => return step_error(&DriverError::ConnectionLoss, address),
        DriverError::ConnectionLoss => {
            return StepError::possible(Cause::Unreachable(format!("{address}: the connection was lost")));
        }
        _ => return StepError::possible(Cause::Unreachable(format!("{address}: {error}"))),
    };
    StepError::refused(refusal, format!("{error}: {remedy}"))
}
