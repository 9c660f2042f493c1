//! The protobuf messages of etcd's gRPC API, written by hand with only the fields that Lockkeeper uses.
//!
//! The tags are those of etcd's `rpc.proto` and `kv.proto`, which document the fields. A `oneof` is written as several
//! optional fields, which have the same encoding. A nested message is marked `required` only so that its Rust type is
//! not an `Option`.
//!
//! The names are etcd's own:
//!
//! - A *lease* is what Lockkeeper calls a session. It has an id and a TTL in seconds. When it expires or is revoked,
//!   etcd deletes the keys that are attached to it.
//! - A key's `create_revision` is the revision at which it was created, and its `mod_revision` the one at which it was
//!   last written.
//! - A *range* is the keys from `key` up to, but not including, `range_end`. With an empty `range_end`, it is `key`
//!   alone.

use prost::Message;

/// A request of the API, with the type of its single response and the path of its gRPC method.
pub(super) trait Rpc: Message + Clone + 'static {
    type Response: Message + Default + 'static;
    const PATH: &'static str;
}

/// Implements `Rpc` for each line of the form `"Service/Method": Request => Response`.
macro_rules! rpcs {
    ($($path:literal: $request:ty => $response:ty,)*) => {
        $(impl Rpc for $request {
            type Response = $response;
            const PATH: &'static str = concat!("/etcdserverpb.", $path);
        })*
    };
}
pub(super) use rpcs;

rpcs! {
    "KV/Range": RangeRequest => RangeResponse,
    "KV/DeleteRange": DeleteRequest => DeleteResponse,
    "KV/Txn": TxnRequest => TxnResponse,
    "Lease/LeaseGrant": GrantRequest => LeaseResponse,
    "Lease/LeaseRevoke": RevokeRequest => (),
    // In etcd's API, the keep-alive is a stream of requests and responses. The client opens a stream for each
    // heartbeat, and ends it after one request, so it works like the other methods.
    "Lease/LeaseKeepAlive": KeepAliveRequest => LeaseResponse,
    "Lease/LeaseTimeToLive": TimeToLiveRequest => TimeToLiveResponse,
    "Auth/Authenticate": AuthenticateRequest => AuthenticateResponse,
}

#[derive(Clone, Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "1")]
    pub(super) cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
    #[prost(uint64, tag = "4")]
    pub(super) raft_term: u64,
}

#[derive(Clone, Message)]
pub(super) struct KeyValue {
    #[prost(bytes, tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes, tag = "5")]
    pub(super) value: Vec<u8>,
    #[prost(int64, tag = "6")]
    pub(super) lease: i64,
}

/// Reads the keys in a range.
#[derive(Clone, Message)]
pub(super) struct RangeRequest {
    #[prost(bytes, tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub(super) limit: i64,
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
    #[prost(int32, tag = "5")]
    pub(super) sort_order: i32,
    #[prost(int32, tag = "6")]
    pub(super) sort_target: i32,
    #[prost(bool, tag = "8")]
    pub(super) keys_only: bool,
    #[prost(int64, tag = "10")]
    pub(super) min_mod_revision: i64,
}

#[derive(Clone, Message)]
pub(super) struct RangeResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
    /// Whether `limit` has left out further keys.
    #[prost(bool, tag = "3")]
    pub(super) more: bool,
    /// The number of all keys in the range, including those that the limit or a filter has left out of `kvs`.
    #[prost(int64, tag = "4")]
    pub(super) count: i64,
}

#[derive(Clone, Message)]
pub(super) struct PutRequest {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(string, tag = "2")]
    pub(super) value: String,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    /// Keeps the key's present value, so that the request changes only its lease.
    #[prost(bool, tag = "5")]
    pub(super) ignore_value: bool,
}

#[derive(Clone, Message)]
pub(super) struct DeleteRequest {
    #[prost(string, tag = "1")]
    pub(super) key: String,
}

#[derive(Clone, Message)]
pub(super) struct DeleteResponse {
    #[prost(int64, tag = "2")]
    pub(super) deleted: i64,
}

/// A condition of a transaction, such as "the key's `mod_revision` equals 7".
///
/// `target` selects which property of the key is compared, and the optional field of that name has the value to compare
/// it with. `operator` is the comparison, such as equal or less (`result` in `rpc.proto`). `txn.rs` has constants for
/// both.
#[derive(Clone, Message)]
pub(super) struct Compare {
    #[prost(int32, tag = "1")]
    pub(super) operator: i32,
    #[prost(int32, tag = "2")]
    pub(super) target: i32,
    #[prost(bytes, tag = "3")]
    pub(super) key: Vec<u8>,
    #[prost(int64, optional, tag = "5")]
    pub(super) create_revision: Option<i64>,
    #[prost(int64, optional, tag = "6")]
    pub(super) mod_revision: Option<i64>,
    #[prost(bytes, optional, tag = "7")]
    pub(super) value: Option<Vec<u8>>,
    #[prost(int64, optional, tag = "8")]
    pub(super) lease: Option<i64>,
    #[prost(bytes, tag = "64")]
    pub(super) range_end: Vec<u8>,
}

/// One operation of a transaction. Exactly one field is set.
#[derive(Clone, Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(super) range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(super) put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    pub(super) delete: Option<DeleteRequest>,
    #[prost(message, optional, tag = "4")]
    pub(super) txn: Option<TxnRequest>,
}

#[derive(Clone, Message)]
pub(super) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(super) range: Option<RangeResponse>,
    #[prost(message, optional, tag = "3")]
    pub(super) delete: Option<DeleteResponse>,
    #[prost(message, optional, tag = "4")]
    pub(super) txn: Option<TxnResponse>,
}

/// A transaction. If all conditions in `compare` hold, etcd runs `success`, and otherwise `failure`.
#[derive(Clone, Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<RequestOp>,
}

#[derive(Clone, Message)]
pub(super) struct TxnResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) responses: Vec<ResponseOp>,
}

/// Creates a lease, which opens a session. This is unrelated to the grant of a lock.
#[derive(Clone, Message)]
pub(super) struct GrantRequest {
    #[prost(int64, tag = "1")]
    pub(super) ttl: i64,
}

/// Ends a lease, and deletes its keys.
#[derive(Clone, Message)]
pub(super) struct RevokeRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
}

#[derive(Clone, Message)]
pub(super) struct KeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
}

/// The response to both `GrantRequest` and `KeepAliveRequest`, which have these fields in common.
#[derive(Clone, Message)]
pub(super) struct LeaseResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
}

/// Asks how much time a lease has left. With `keys`, the response also lists the keys that are attached to it.
#[derive(Clone, Message)]
pub(super) struct TimeToLiveRequest {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(bool, tag = "2")]
    pub(super) keys: bool,
}

#[derive(Clone, Message)]
pub(super) struct TimeToLiveResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(int64, tag = "3")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "4")]
    pub(super) granted_ttl: i64,
    #[prost(string, repeated, tag = "5")]
    pub(super) keys: Vec<String>,
}

#[derive(Clone, Message)]
pub(super) struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) password: String,
}

#[derive(Clone, Message)]
pub(super) struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub(super) token: String,
}

#[derive(Clone, Message)]
pub(super) struct WatchRequest {
    #[prost(message, optional, tag = "1")]
    pub(super) create: Option<WatchCreateRequest>,
    #[prost(message, optional, tag = "2")]
    pub(super) cancel: Option<WatchCancelRequest>,
}

#[derive(Clone, Message)]
pub(super) struct WatchCreateRequest {
    #[prost(bytes, tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub(super) range_end: Vec<u8>,
    #[prost(int64, tag = "7")]
    pub(super) watch_id: i64,
}

#[derive(Clone, Message)]
pub(super) struct WatchCancelRequest {
    #[prost(int64, tag = "1")]
    pub(super) watch_id: i64,
}

#[derive(Clone, Message)]
pub(super) struct WatchResponse {
    #[prost(int64, tag = "2")]
    pub(super) watch_id: i64,
    #[prost(bool, tag = "3")]
    pub(super) created: bool,
    #[prost(bool, tag = "4")]
    pub(super) canceled: bool,
    #[prost(string, tag = "6")]
    pub(super) cancel_reason: String,
    #[prost(message, repeated, tag = "11")]
    pub(super) events: Vec<KeyEvent>,
}

#[derive(Clone, Message)]
pub(super) struct KeyEvent {
    /// etcd's enum `type`, in which 0 is a write and 1 a deletion. A `bool` has the same encoding.
    #[prost(bool, tag = "1")]
    pub(super) is_deletion: bool,
    #[prost(message, required, tag = "2")]
    pub(super) kv: KeyValue,
}
