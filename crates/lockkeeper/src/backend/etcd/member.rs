//! Asks one etcd member for its status and for the list of members. Only the doctor (`doctor/`) uses this module.

use std::sync::Arc;

use futures_util::FutureExt;
use prost::Message;

use super::connection::MemberConnection;
use super::messages::{ResponseHeader, Rpc, rpcs};
use super::status::has_no_leader;
use crate::backend::session::config::SessionConfig;
use crate::connect::HostSearch;
use crate::engine::StepError;

/// The replies of one member.
pub(crate) struct MemberReplies {
    pub(crate) cluster_id: Option<u64>,
    pub(crate) voters: Option<usize>,
    pub(crate) status: Result<StatusResponse, StepError>,
}

/// Queries the member at an index in the URL. Returns `None` if it has no leader.
pub(crate) async fn query(config: &SessionConfig, member: usize) -> Result<Option<MemberReplies>, StepError> {
    let connection = match connect(config, member).await {
        Err(error) if has_no_leader(&error) => return Ok(None),
        opened => opened?,
    };

    let list = connection.call(&MemberListRequest {}).await.ok();
    Ok(Some(MemberReplies {
        cluster_id: list.as_ref().map(|list| list.header.cluster_id),
        voters: list
            .as_ref()
            .map(|list| list.members.iter().filter(|member| !member.is_learner).count()),
        status: connection.call(&StatusRequest {}).await,
    }))
}

/// Whether the member at an index in the URL serves a client without credentials.
///
/// Opening a connection reads a key, which etcd allows a stranger only while authentication is off.
pub(crate) async fn admits_strangers(config: &SessionConfig, member: usize) -> bool {
    let mut stranger = config.clone();
    stranger.options = config.options.anonymous();
    connect(&stranger, member).await.is_ok()
}

async fn connect(config: &SessionConfig, member: usize) -> Result<MemberConnection, StepError> {
    let open = |address| MemberConnection::open(Arc::new(config.clone()), address, None, None).boxed();

    // Search only this one member, whose host name may have several addresses.
    HostSearch::of(&config.members[member..=member]).run(open).await
}

impl StatusResponse {
    pub(crate) const fn is_leader(&self) -> bool {
        self.leader == self.header.member_id
    }
}

rpcs! {
    "Maintenance/Status": StatusRequest => StatusResponse,
    "Cluster/MemberList": MemberListRequest => MemberListResponse,
}

#[derive(Clone, Message)]
struct StatusRequest {}

#[derive(Clone, Message)]
pub(crate) struct StatusResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(string, tag = "2")]
    pub(crate) version: String,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(string, repeated, tag = "8")]
    pub(crate) errors: Vec<String>,
}

#[derive(Clone, Message)]
struct MemberListRequest {}

#[derive(Clone, Message)]
struct MemberListResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(message, repeated, tag = "2")]
    members: Vec<ListedMember>,
}

#[derive(Clone, Message)]
struct ListedMember {
    #[prost(bool, tag = "5")]
    is_learner: bool,
}
