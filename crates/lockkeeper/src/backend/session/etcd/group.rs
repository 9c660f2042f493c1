//! Sends a [group](crate::backend::session::grouping) as one transaction.
//!
//! Each transaction of the group is nested, with its own conditions and its own [fence](super::fence).

use prost::Message;

use super::client::EtcdClient;
use super::messages::{RequestOp, ResponseOp, TxnRequest, TxnResponse};
use super::status::incomplete_reply;
use crate::backend::session::grouping::GroupSender;
use crate::backend::session::store::SessionFuture;
use crate::engine::StepError;

/// A write counts as one operation for this many bytes. A group thus stays below the 512 KiB that gRPC always accepts,
/// and a server with a low `--max-request-bytes` refuses it in a way that proves that it had no effect.
const BYTES_PER_OPERATION: usize = 2_048;

impl EtcdClient {
    /// Sends a transaction or a deletion, which must touch no other names than those with these prefixes.
    pub(super) async fn write_grouped(&self, prefixes: &[&str], write: RequestOp) -> Result<ResponseOp, StepError> {
        let size = write.leaves().len().max(write.encoded_len() / BYTES_PER_OPERATION + 1);
        self.grouping.send(self, prefixes, size, write).await
    }

    /// Like [`write_grouped`](Self::write_grouped), for a transaction.
    pub(super) async fn transact(&self, prefixes: &[&str], request: TxnRequest) -> Result<TxnResponse, StepError> {
        let response = self.write_grouped(prefixes, RequestOp::transaction(request)).await?;
        response.txn.ok_or_else(incomplete_reply)
    }
}

impl GroupSender for EtcdClient {
    type Write = RequestOp;
    type Reply = ResponseOp;

    fn send_alone(&self, write: RequestOp) -> SessionFuture<'_, ResponseOp> {
        Box::pin(async move {
            let mut response = ResponseOp::default();
            if let Some(request) = write.txn {
                response.txn = Some(self.write(request).await?);
            } else if let Some(request) = write.delete {
                response.delete = Some(self.write(request).await?);
            }
            Ok(response)
        })
    }

    fn send_group(&self, writes: Vec<RequestOp>) -> SessionFuture<'_, Vec<ResponseOp>> {
        Box::pin(async move {
            let mut whole = self.write(TxnRequest::authorised(writes)).await?;
            // A nested response has no revision of its own.
            for nested in whole.responses.iter_mut().filter_map(|one| one.txn.as_mut()) {
                nested.header.clone_from(&whole.header);
            }
            Ok(whole.responses)
        })
    }
}
