//! Splits the reply to a batch into one reply for each call.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::typed::{self, TypedProcedure};
use super::{TransactBatch, TransactReply};
use crate::backend::postgres::error::malformed_reply;
use crate::backend::postgres::rows::SnapshotRow;
use crate::engine::StepError;

/// The result of the SQL function `transact`, which sends it as a JSON array.
#[derive(Deserialize)]
struct BatchResult {
    /// The indices of the calls whose conditions failed, counted from 0.
    skipped_calls: Vec<usize>,
    /// The indices of the removals that found their entry, counted from 1.
    removed: Vec<usize>,
}

impl TransactBatch {
    /// Decodes the reply of the procedure that [`encode`](Self::encode) has chosen.
    pub(crate) fn decode(self, text: &str) -> Result<Vec<TransactReply>, StepError> {
        match self.typed {
            Some(TypedProcedure::Add) => {
                let ProcedureReply { reply, snapshots } = ProcedureReply::<Vec<u64>>::parse(text)?;
                typed::added(self.request, &reply, snapshots)
            }
            Some(TypedProcedure::Remove) => {
                let ProcedureReply { reply, snapshots } = ProcedureReply::parse(text)?;
                let result = BatchResult {
                    skipped_calls: Vec::new(),
                    removed: reply,
                };
                self.split(&result, &snapshots)
            }
            None => {
                let ProcedureReply { reply, snapshots } = ProcedureReply::parse(text)?;
                self.split(&reply, &snapshots)
            }
        }
    }

    fn split(&self, result: &BatchResult, snapshots: &[SnapshotRow]) -> Result<Vec<TransactReply>, StepError> {
        if snapshots.len() != self.request.reads.len() {
            return Err(malformed_reply("a snapshot is missing"));
        }

        let mut replies = Vec::with_capacity(self.call_count());
        for (call, reads) in self.reads.iter().enumerate() {
            replies.push(TransactReply {
                is_applied: !result.skipped_calls.contains(&call),
                removed: 0,
                snapshots: reads.iter().map(|&read| snapshots[read].clone()).collect(),
            });
        }

        for (removal, number) in self.request.removals.iter().zip(1..) {
            if result.removed.contains(&number) {
                replies[removal.call].removed += 1;
            }
        }
        Ok(replies)
    }
}

/// A procedure's own result, and the snapshots from after its changes.
#[derive(Deserialize)]
struct ProcedureReply<T> {
    reply: T,
    snapshots: Vec<SnapshotRow>,
}

impl<T: DeserializeOwned> ProcedureReply<T> {
    /// A procedure that has read names sends a JSON object with both fields. Any other sends only its result.
    fn parse(text: &str) -> Result<Self, StepError> {
        if text.starts_with('{') {
            return serde_json::from_str(text).map_err(malformed_reply);
        }

        Ok(Self {
            reply: serde_json::from_str(text).map_err(malformed_reply)?,
            snapshots: Vec::new(),
        })
    }
}
