//! The stored format of an election: a `Lease` of the API group `coordination.k8s.io`.
//!
//! The Lease's `spec` has the fields `holderIdentity`, `leaseDurationSeconds`, `acquireTime`, `renewTime` and
//! `leaseTransitions`. Lockkeeper uses them as Go's client-go does, so both libraries can share a Lease.
//!
//! Lockkeeper's own data is in annotations, which `docs/protocol.md` lists. A *term* is the time for which one holder
//! leads. One annotation has the term's number, which is the holder's fencing token.
//!
//! A write replaces the whole object. So each change here starts from a copy of the JSON that was read, which keeps the
//! labels, annotations and owner references that others have set.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::base::name::Name;
use crate::base::owner::{Owner, is_own_id};
use crate::base::process::Process;
use crate::base::token::Token;
use crate::engine::Acquire;
use crate::error::{InputError, InvalidInput};

/// The annotation with the owner id of the Lockkeeper holder that wrote the next three annotations.
///
/// Those have its term's number, its description of itself, and its process. They are valid only while this owner id
/// holds the Lease (see `own_annotation`).
const OWNER: &str = "lockkeeper/owner";
const TERM: &str = "lockkeeper/term";
const CANDIDATE: &str = "lockkeeper/candidate";
const PROCESS: &str = "lockkeeper/process";

/// The annotation that [`LeaseObject::touched`] changes.
const REVOKED_VERSION: &str = "lockkeeper/revoked-version";

const MAX_NAME_BYTES: usize = 253;

/// Checks that a name is valid for a Lease. A valid name needs no escaping in a URL.
pub(crate) fn check_name(name: &Name) -> Result<(), InputError> {
    if name.as_str().len() <= MAX_NAME_BYTES && name.as_str().split('.').all(is_label) {
        return Ok(());
    }

    let detail = format!(
        "\"{name}\" cannot name a Kubernetes Lease; use at most {MAX_NAME_BYTES} lower-case letters, digits, \"-\" and \
         \".\", with a letter or digit at both ends and around each dot, as in \"shop-janitor\""
    );
    Err(InputError(InvalidInput::Name, detail))
}

/// Whether `text` has only lower-case letters, digits and inner hyphens.
pub(super) fn is_label(text: &str) -> bool {
    let has_allowed_bytes = text
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    !text.is_empty() && !text.starts_with('-') && !text.ends_with('-') && has_allowed_bytes
}

/// A Lease that the server has sent.
#[derive(Clone, Debug)]
pub(crate) struct LeaseObject {
    /// The whole object. `parse` has checked that its `metadata` and `spec` are JSON objects.
    json: Value,
    /// The `resourceVersion`, which the server raises with each write. It does not restart if the Lease is deleted and
    /// created again, so it can serve as a fencing token.
    pub(super) version: u64,
}

/// Why the JSON from the server is unusable as a Lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UnusableLease {
    Malformed,
    /// The `resourceVersion` is not an integer in the range of fencing tokens.
    Version,
}

impl LeaseObject {
    /// Checks that `json` is the Lease called `name`.
    ///
    /// Anything unexpected is an error. Otherwise a malformed reply would seem to have no holder, and count as free.
    pub(super) fn parse(json: Value, name: &str) -> Result<Self, UnusableLease> {
        let metadata = &json["metadata"];
        let spec = &json["spec"];
        let is_lease = json["kind"] == "Lease" && metadata["name"] == name && metadata["uid"].is_string();
        let has_annotations = matches!(metadata["annotations"], Value::Null | Value::Object(_));
        let has_holder_field = spec.is_object() && matches!(spec["holderIdentity"], Value::Null | Value::String(_));

        let version = metadata["resourceVersion"].as_str();
        let version = version.filter(|_| is_lease && has_annotations && has_holder_field);
        match version.ok_or(UnusableLease::Malformed)?.parse() {
            Ok(version @ 1..Token::LIMIT) => Ok(Self { json, version }),
            _ => Err(UnusableLease::Version),
        }
    }

    /// The `holderIdentity`, or `None` if the Lease is free.
    pub(super) fn holder(&self) -> Option<&str> {
        holder_of(&self.json)
    }

    /// The holder's owner id. For the holder of another library, it is the whole `holderIdentity`.
    pub(super) fn owner(&self) -> Option<&str> {
        let holder = self.holder()?;

        // Lockkeeper writes `<host>_<owner id>`, or the owner id alone.
        let own_id = holder.rsplit('_').next().filter(|id| is_own_id(id));
        own_id.or(Some(holder))
    }

    pub(super) fn is_held_by(&self, owner: &Owner) -> bool {
        self.owner() == Some(owner.as_str())
    }

    /// How long the holder keeps the Lease after each write. `None` if the Lease does not say.
    pub(super) fn duration(&self) -> Option<Duration> {
        let seconds = self.json["spec"]["leaseDurationSeconds"].as_u64();
        seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs)
    }

    /// Whether both are versions of one object. A Lease that was deleted and created again is another object.
    pub(super) fn has_same_uid(&self, other: &Self) -> bool {
        self.json["metadata"]["uid"] == other.json["metadata"]["uid"]
    }

    /// Whether both have the same holder and the same renewal. They may differ in labels and annotations.
    pub(super) fn has_same_spec(&self, other: &Self) -> bool {
        self.json["spec"] == other.json["spec"]
    }

    /// The holder's term. `None` for the holder of another library.
    pub(super) fn term(&self) -> Option<Token> {
        let term = self.own_annotation(TERM)?.parse().ok()?;

        // A grant stores the version that it replaces as the term's number, and itself gets a higher version. So a
        // number that is not below the current version is invalid.
        (1..self.version).contains(&term).then(|| Token::new(term))
    }

    /// The holder's description of itself, which observers of the election see. Without one, the `holderIdentity`.
    pub(super) fn candidate(&self) -> Option<&str> {
        self.own_annotation(CANDIDATE).or(self.holder())
    }

    pub(super) fn process(&self) -> Option<Process> {
        let mut parts = self.own_annotation(PROCESS)?.splitn(3, ' ');
        let host = parts.next()?;
        let pid = parts.next()?;
        let program = parts.next()?;
        Some(Process::new(host, pid.parse().ok()?, program))
    }

    /// Reads an annotation, but only if it describes the current holder.
    ///
    /// When another library takes the Lease over, it leaves the annotations of the earlier holder in place.
    fn own_annotation(&self, key: &str) -> Option<&str> {
        let annotations = &self.json["metadata"]["annotations"];
        let is_current = annotations[OWNER] == self.owner()?;
        annotations[key].as_str().filter(|_| is_current)
    }

    /// The write that starts a term. The current version of the Lease becomes the term's number. `now` is a Unix time.
    pub(super) fn granted(&self, step: &Acquire, process: Option<&Process>, now: Duration) -> LeaseWrite {
        let owner = step.owner.as_str();
        let mut write = self.without_annotations();

        let transitions = self.json["spec"]["leaseTransitions"].as_i64().unwrap_or(0);
        let spec = write.spec();
        // `kubectl get lease` shows this field, and in a pod the host name is the name of the pod.
        spec["holderIdentity"] = process
            .map_or(owner.to_owned(), |own| format!("{}_{owner}", own.host))
            .into();
        spec["leaseDurationSeconds"] = whole_seconds(Duration::from_millis(step.lease_ms));
        spec["acquireTime"] = timestamp(now);
        spec["renewTime"] = timestamp(now);
        spec["leaseTransitions"] = transitions.saturating_add(1).min(i32::MAX.into()).into();

        let annotations = write.annotations();
        annotations[OWNER] = owner.into();
        annotations[TERM] = self.version.to_string().into();
        annotations[CANDIDATE] = step.candidate.as_deref().unwrap_or_default().into();
        if let Some(Process { host, pid, program, .. }) = process {
            annotations[PROCESS] = format!("{host} {pid} {program}").into();
        }
        write
    }

    /// The write that keeps the holder for another `duration`. `now` is a Unix time.
    ///
    /// Each renewal stores a `renewTime` in a later second than the previous one, even if the wall clock has not
    /// reached that second. The reason is that client-go ignores fractions of a second when it compares that field.
    /// Otherwise this could happen:
    ///
    /// 1. The holder renews at 10.1 s, and a client-go candidate starts to count the duration.
    /// 2. The holder renews at 10.9 s, and moves its deadline. The candidate sees no change.
    /// 3. The candidate takes over one duration after 10.1 s, which is before the holder's deadline.
    pub(super) fn renewed(&self, duration: Duration, now: Duration) -> LeaseWrite {
        let previous = self.json["spec"]["renewTime"].as_str();
        let previous = previous.and_then(|text| Duration::try_from(text.parse::<Timestamp>().ok()?.as_duration()).ok());
        let next_second = Duration::from_secs(previous.unwrap_or_default().as_secs() + 1);

        let mut write = LeaseWrite(self.json.clone());
        write.spec()["leaseDurationSeconds"] = whole_seconds(duration);
        write.spec()["renewTime"] = timestamp(now.max(next_second));
        write
    }

    /// The write that removes the holder. `now` is a Unix time.
    pub(super) fn released(&self, now: Duration) -> LeaseWrite {
        self.without_annotations().vacated(now)
    }

    /// A write that only gives the Lease a new version. This revokes an unanswered acquire.
    ///
    /// That acquire is based on the current version, so the server rejects it if it arrives after this write.
    pub(super) fn touched(&self) -> LeaseWrite {
        let mut write = LeaseWrite(self.json.clone());
        // The server gives no new version to a write that changes nothing, so an annotation must change.
        write.annotations()[REVOKED_VERSION] = self.version.to_string().into();
        write
    }

    /// A copy without Lockkeeper's annotations.
    fn without_annotations(&self) -> LeaseWrite {
        let mut write = LeaseWrite(self.json.clone());
        if let Some(annotations) = write.annotations().as_object_mut() {
            annotations.retain(|key, _| ![OWNER, TERM, CANDIDATE, PROCESS, REVOKED_VERSION].contains(&key.as_str()));
        }
        write
    }
}

/// The new content of a Lease.
///
/// It still has the version and the `uid` of the Lease from which it was copied. The server rejects the write if the
/// stored Lease has different ones by then.
#[derive(Debug)]
pub(crate) struct LeaseWrite(pub(super) Value);

impl LeaseWrite {
    /// The write that creates a missing Lease, without a holder. `now` is a Unix time.
    ///
    /// An acquire must replace an existing version, for two reasons. That version becomes the number of the term, and
    /// an unanswered acquire is revoked by changing it. A missing Lease has no version, so it is first created empty.
    pub(crate) fn creating(name: &str, now: Duration) -> Self {
        let json = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            // The write must not replace a Lease that another client has just created. So it names the version 1, which
            // no existing Lease has, and gets a conflict in that case. If the Lease is still missing, the server
            // ignores the version.
            "metadata": { "name": name, "resourceVersion": "1" },
            "spec": { "leaseTransitions": 0 },
        });
        Self(json).vacated(now)
    }

    /// Whether the server has stored the holder and the duration as sent. An admission webhook could change them.
    pub(super) fn is_stored_in(&self, lease: &LeaseObject) -> bool {
        let duration = |json: &Value| json["spec"]["leaseDurationSeconds"].as_u64();
        holder_of(&self.0) == lease.holder() && duration(&self.0) == duration(&lease.json)
    }

    /// Clears the holder and sets the duration to one second, as client-go does.
    ///
    /// Some libraries wait for `leaseDurationSeconds` to pass even if the Lease has no holder. A longer duration would
    /// delay their candidates.
    fn vacated(mut self, now: Duration) -> Self {
        let spec = self.spec();
        spec["holderIdentity"] = "".into();
        spec["leaseDurationSeconds"] = 1.into();
        spec["acquireTime"] = timestamp(now);
        spec["renewTime"] = timestamp(now);
        self
    }

    fn spec(&mut self) -> &mut Value {
        &mut self.0["spec"]
    }

    fn annotations(&mut self) -> &mut Value {
        let annotations = &mut self.0["metadata"]["annotations"];
        if annotations.is_null() {
            *annotations = Map::new().into();
        }
        annotations
    }
}

pub(super) fn holder_of(lease: &Value) -> Option<&str> {
    let holder = lease["spec"]["holderIdentity"].as_str();
    holder.filter(|holder| !holder.is_empty())
}

/// Rounds up, because other candidates must wait at least as long as the holder relies on the Lease.
fn whole_seconds(duration: Duration) -> Value {
    let seconds = duration.as_secs().saturating_add((duration.subsec_nanos() > 0).into());
    seconds.into()
}

/// Formats a Unix time with exactly six decimals, as the server requires.
fn timestamp(unix_time: Duration) -> Value {
    let time = Timestamp::UNIX_EPOCH.checked_add(unix_time).unwrap_or(Timestamp::MAX);
    format!("{time:.6}").into()
}
