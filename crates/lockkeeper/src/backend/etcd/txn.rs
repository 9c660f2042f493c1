//! Helpers that build etcd's requests and read its responses. The message types are in `messages.rs`.
//!
//! An etcd transaction has three lists: the conditions (`compare`), the operations to run if they all hold (`success`),
//! and those to run otherwise (`failure`). An operation is a read, a write, a deletion, or a nested transaction.

use super::messages::{
    Compare, DeleteRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

/// How many items etcd allows in each of a transaction's three lists: the default of its `--max-txn-ops`.
///
/// A nested transaction gets only what the outer one leaves. If the outer transaction's longest list has 100 items,
/// each list of a nested one may have 28.
pub(super) const MAX_OPERATIONS: usize = 128;

/// The lease of a key that never expires.
pub(super) const NO_LEASE: i64 = 0;

/// The create revision and the mod revision of a missing key.
pub(super) const NEVER_WRITTEN: i64 = 0;

/// The default of `RangeRequest::revision`.
pub(super) const NEWEST_REVISION: i64 = 0;

// Values of `Compare::operator`.
const EQUAL: i32 = 0;
const GREATER: i32 = 1;
const LESS: i32 = 2;

// Values of `Compare::target`.
const CREATE_REVISION: i32 = 1;
const MOD_REVISION: i32 = 2;
const VALUE: i32 = 3;
const LEASE: i32 = 4;

// Values of `RangeRequest::sort_order` and `sort_target`.
const DESCENDING: i32 = 2;
const BY_MOD_REVISION: i32 = 3;

/// The first key after all keys that start with `prefix`. For an empty prefix it is a zero byte, etcd's value for "no
/// end".
pub(super) fn end_of(prefix: &str) -> Vec<u8> {
    match prefix.as_bytes() {
        // The addition cannot overflow, because UTF-8 has no byte 255.
        [start @ .., last] => [start, &[last + 1]].concat(),
        [] => vec![0],
    }
}

/// The smallest key after `key`.
pub(super) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl RangeRequest {
    pub(super) fn key(key: &str) -> Self {
        Self {
            key: key.into(),
            ..Self::default()
        }
    }

    pub(super) fn prefix(prefix: &str) -> Self {
        Self {
            range_end: end_of(prefix),
            ..Self::key(prefix)
        }
    }

    /// Reads the most recently written key under a prefix, without its value. The result is empty if no key there was
    /// written after `revision`.
    pub(super) fn newest_after(prefix: &str, revision: i64) -> Self {
        Self {
            limit: 1,
            sort_order: DESCENDING,
            sort_target: BY_MOD_REVISION,
            keys_only: true,
            min_mod_revision: revision + 1,
            ..Self::prefix(prefix)
        }
    }
}

impl Compare {
    pub(super) fn created_at(key: &str, revision: i64) -> Self {
        Self {
            operator: EQUAL,
            target: CREATE_REVISION,
            key: key.into(),
            create_revision: Some(revision),
            ..Self::default()
        }
    }

    pub(super) fn exists(key: &str) -> Self {
        Self {
            operator: GREATER,
            ..Self::created_at(key, NEVER_WRITTEN)
        }
    }

    /// The condition that no key starts with `prefix`. A condition on a range must hold for every key in it.
    pub(super) fn nothing_under(prefix: &str) -> Self {
        Self {
            range_end: end_of(prefix),
            ..Self::created_at(prefix, NEVER_WRITTEN)
        }
    }

    pub(super) fn written_at(key: &str, revision: i64) -> Self {
        Self {
            operator: EQUAL,
            target: MOD_REVISION,
            key: key.into(),
            mod_revision: Some(revision),
            ..Self::default()
        }
    }

    /// The condition that the key's value is greater than `value`, compared as bytes. It fails for a missing key.
    pub(super) fn value_above(key: &str, value: &str) -> Self {
        Self {
            operator: GREATER,
            target: VALUE,
            key: key.into(),
            value: Some(value.into()),
            ..Self::default()
        }
    }

    /// The condition that the key has this value. It fails for a missing key.
    pub(super) fn has_value(key: &str, value: &str) -> Self {
        Self {
            operator: EQUAL,
            ..Self::value_above(key, value)
        }
    }

    pub(super) fn has_lease(key: &str, lease: i64) -> Self {
        Self {
            operator: EQUAL,
            target: LEASE,
            key: key.into(),
            lease: Some(lease),
            ..Self::default()
        }
    }

    pub(super) fn not_written_after(key: &str, revision: i64) -> Self {
        Self {
            operator: LESS,
            ..Self::written_at(key, revision + 1)
        }
    }
}

impl RequestOp {
    pub(super) fn read(range: RangeRequest) -> Self {
        Self {
            range: Some(range),
            ..Self::default()
        }
    }

    /// Writes a key, and attaches it to the etcd lease with this id.
    pub(super) fn put(key: String, value: &str, lease: i64) -> Self {
        let value = value.to_owned();
        Self {
            put: Some(PutRequest {
                key,
                value,
                lease,
                ignore_value: false,
            }),
            ..Self::default()
        }
    }

    /// Attaches an existing key to another lease. The key keeps its value and its create revision.
    pub(super) fn change_lease(key: String, lease: i64) -> Self {
        Self {
            put: Some(PutRequest {
                key,
                lease,
                ignore_value: true,
                ..PutRequest::default()
            }),
            ..Self::default()
        }
    }

    pub(super) fn delete(key: &str) -> Self {
        Self {
            delete: Some(DeleteRequest { key: key.to_owned() }),
            ..Self::default()
        }
    }

    /// An operation that runs `success` if all conditions hold, and otherwise does nothing.
    pub(super) fn nested(compare: Vec<Compare>, success: Vec<Self>) -> Self {
        Self::transaction(TxnRequest::new(compare, success, Vec::new()))
    }

    pub(super) fn transaction(request: TxnRequest) -> Self {
        Self {
            txn: Some(request),
            ..Self::default()
        }
    }

    /// The reads, writes and deletions that this operation makes if all its conditions hold. Nested transactions are
    /// replaced by their contents.
    pub(super) fn leaves(&self) -> Vec<&Self> {
        match &self.txn {
            Some(nested) => nested.success.iter().flat_map(Self::leaves).collect(),
            None => vec![self],
        }
    }
}

impl TxnRequest {
    /// Like [`of`](Self::of), but makes the server check the user's permissions for nested operations too.
    ///
    /// Older versions of etcd check no permissions inside a nested transaction, so a user could write keys that are
    /// forbidden to it. But they check both lists of operations of the outer transaction. So the nested operations are
    /// copied into `failure`, only to be checked. They never run there, because the transaction has no conditions.
    pub(super) fn authorised(operations: Vec<RequestOp>) -> Self {
        let nested = operations.iter().filter(|operation| operation.txn.is_some());
        let leaves = nested.flat_map(RequestOp::leaves).cloned().collect();
        Self::new(Vec::new(), operations, leaves)
    }

    /// A transaction without conditions.
    pub(super) fn of(operations: Vec<RequestOp>) -> Self {
        Self::new(Vec::new(), operations, Vec::new())
    }

    /// Builds a transaction. If `success` has more than `MAX_OPERATIONS` items, they are split into nested transactions
    /// without conditions. The whole is still atomic, and has room for about 4,000 operations.
    pub(super) fn new(compare: Vec<Compare>, mut success: Vec<RequestOp>, failure: Vec<RequestOp>) -> Self {
        // The outer lists and each nested list share etcd's limit of 128. `longest` is the outer lists' share, and each
        // nested transaction gets the rest. The outer `success` needs an item for each nested transaction, so the share
        // is at least 64. That allows 64 nested transactions of 64 operations.
        let longest = compare.len().max(failure.len()).max(MAX_OPERATIONS / 2);
        if success.len() > MAX_OPERATIONS && longest < MAX_OPERATIONS {
            success = success
                .chunks(MAX_OPERATIONS - longest)
                .map(|group| RequestOp::nested(Vec::new(), group.to_vec()))
                .collect();
        }

        Self {
            compare,
            success,
            failure,
        }
    }
}

impl TxnResponse {
    /// The responses to all operations in order, including the nested ones.
    pub(super) fn flatten(self) -> Vec<ResponseOp> {
        let mut all = Vec::with_capacity(self.responses.len());
        for response in self.responses {
            match response.txn {
                Some(nested) => all.extend(nested.flatten()),
                None => all.push(response),
            }
        }
        all
    }
}
