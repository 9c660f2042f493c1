//! The atomic steps that an engine performs, and their replies.

use super::{
    Acquire, Acquired, Cause, ForceRelease, Inspection, Operation, Outcome, Release, Released, Renew, Renewed,
    StepError,
};
use crate::base::name::Name;

/// One atomic step.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Acquire(Acquire),
    /// Renews several holds. The replies are in the order of the entries.
    Renew(Vec<Renew>),
    Release(Release),
    ForceRelease(ForceRelease),
    Operate(Operation),
    Inspect(Inspect),
}

/// A step whose type says what the engine replies.
pub(crate) trait TypedStep: Into<Step> {
    type Reply;

    /// The typed reply; an error if the engine sent the reply to another step.
    fn reply(reply: Reply) -> Result<Self::Reply, StepError>;
}

macro_rules! typed_steps {
    ($($step:ident($typed:ty) => $reply:ident($replied:ty),)*) => {
        $(
            impl From<$typed> for Step {
                fn from(step: $typed) -> Self {
                    Self::$step(step)
                }
            }

            impl TypedStep for $typed {
                type Reply = $replied;

                fn reply(reply: Reply) -> Result<$replied, StepError> {
                    match reply {
                        Reply::$reply(reply) => Ok(reply),
                        other => Err(other.to_another_step()),
                    }
                }
            }
        )*
    };
}

typed_steps! {
    Acquire(Acquire) => Acquired(Acquired),
    Renew(Vec<Renew>) => Renewed(Vec<Result<Renewed, StepError>>),
    Release(Release) => Released(Released),
    ForceRelease(ForceRelease) => ForceReleased(bool),
    Operate(Operation) => Operated(Outcome),
}

/// A step of any type.
impl TypedStep for Step {
    type Reply = Reply;

    fn reply(reply: Reply) -> Result<Reply, StepError> {
        Ok(reply)
    }
}

/// One renewal by itself.
impl From<Renew> for Step {
    fn from(renewal: Renew) -> Self {
        Self::Renew(vec![renewal])
    }
}

impl TypedStep for Renew {
    type Reply = Renewed;

    fn reply(reply: Reply) -> Result<Renewed, StepError> {
        match reply {
            Reply::Renewed(mut entries) if entries.len() == 1 => entries.remove(0),
            other => Err(other.to_another_step()),
        }
    }
}

/// Reports what is stored for a name, whatever kind of object it is.
#[derive(Clone, Debug)]
pub(crate) struct Inspect(pub(crate) Name);

impl From<Inspect> for Step {
    fn from(step: Inspect) -> Self {
        Self::Inspect(step)
    }
}

impl TypedStep for Inspect {
    type Reply = Inspection;

    fn reply(reply: Reply) -> Result<Inspection, StepError> {
        match reply {
            Reply::Inspected(inspection) => Ok(*inspection),
            other => Err(other.to_another_step()),
        }
    }
}

/// The reply to a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Acquired(Acquired),
    /// One result per entry. Entries fail independently.
    Renewed(Vec<Result<Renewed, StepError>>),
    Released(Released),
    /// Whether the object was held.
    ForceReleased(bool),
    Operated(Outcome),
    /// Boxed, because it is much larger than the others and each reply is moved many times.
    Inspected(Box<Inspection>),
}

impl Reply {
    fn to_another_step(&self) -> StepError {
        StepError::possible(Cause::Unreachable(format!(
            "the reply belongs to another step: {self:?}"
        )))
    }
}
