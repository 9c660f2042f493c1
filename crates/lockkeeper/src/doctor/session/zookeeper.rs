//! Queries one member of a ZooKeeper ensemble for the doctor, and checks its version.
//!
//! The node `/zookeeper/config` lists the voting members, and the command `srvr` returns the member's role and version.
//! `consensus.rs` combines the results of all members.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::consensus::{MemberFacts, MemberRole, ZOOKEEPER_GUARANTEE};
use crate::backend::session::config::SessionConfig;
use crate::backend::zookeeper::ZooKeeperEnsemble;
use crate::base::clock::SystemClock;
use crate::base::version::parse_version;
use crate::connect::{HostAddress, HostSearch, TlsSettings};
use crate::doctor::report::Severity::{Note, Serious};
use crate::engine::StepError;

/// The most that is read of the reply to `srvr`.
const MAX_STATUS_BYTES: u64 = 4_096;

/// Queries the member at this index in the URL, through a client that knows no other member.
pub(super) async fn survey(config: &SessionConfig, member: usize) -> Result<MemberFacts, StepError> {
    let config = only_member(config, member);
    let alone = ZooKeeperEnsemble::new(&config, Arc::new(SystemClock));
    let alone = alone.map_err(|error| StepError::not_sent(error.to_string()))?;

    // The member's host name may have several addresses. The search races `read` on them.
    let read = |address| read_status(address, config.options.tls.as_ref()).boxed();
    let reading = HostSearch {
        timeout: Some(config.options.response_timeout),
        ..HostSearch::of(&config.members)
    };
    let (servers, status) = join(alone.read_node("/zookeeper/config"), reading.run(read)).await;

    // The status is optional, so it is empty if `srvr` has failed.
    let status = status.unwrap_or_default();
    let mut facts = MemberFacts::new("ZooKeeper", ZOOKEEPER_GUARANTEE);
    let servers = match servers {
        // A member without a leader opens no session, but still replies to `srvr`, with this text.
        Err(_) if status.contains("not currently serving requests") => return Ok(facts.without_leader()),
        servers => servers?,
    };

    // The node has one line for each member, and those of voting members contain `:participant`. It is empty on a
    // standalone server, which counts as one voter.
    facts.voters = servers.map(|data| String::from_utf8_lossy(&data).matches(":participant").count().max(1));
    add_status(&status, &mut facts);
    Ok(facts)
}

/// Reads the ACL of the URL's path without credentials. Returns whether it lets a stranger change locks.
pub(super) async fn admits_strangers(config: &SessionConfig, member: usize) -> bool {
    let mut stranger = only_member(config, member);
    stranger.options = config.options.anonymous();
    let Ok(stranger) = ZooKeeperEnsemble::new(&stranger, Arc::new(SystemClock)) else {
        return false;
    };

    if let Some(is_open) = stranger.is_root_open().await {
        return is_open;
    }

    // The path is missing, so a keeper will create it.
    match ZooKeeperEnsemble::new(&only_member(config, member), Arc::new(SystemClock)) {
        Ok(own) => own.creates_open_nodes().await,
        Err(_) => false,
    }
}

fn only_member(config: &SessionConfig, member: usize) -> SessionConfig {
    let mut config = config.clone();
    config.members = vec![config.members.swap_remove(member)];
    config
}

/// Sends `srvr` and returns its reply. It is the only one of ZooKeeper's four-letter commands that is allowed by
/// default.
async fn read_status(address: HostAddress, tls: Option<&TlsSettings>) -> Result<String, StepError> {
    let mut reply = Vec::new();
    let ask = async {
        let mut stream = address.open(tls).await?;
        stream.write_all(b"srvr").await?;
        stream.flush().await?;
        stream.take(MAX_STATUS_BYTES).read_to_end(&mut reply).await
    };

    match ask.await {
        // The server may reset the connection after its reply.
        Err(error) if reply.is_empty() => Err(StepError::not_sent(error.to_string())),
        _ => Ok(String::from_utf8_lossy(&reply).into_owned()),
    }
}

/// Reads the member's role and version from its reply to `srvr`, and checks the version.
fn add_status(status: &str, facts: &mut MemberFacts) {
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
    facts.role = field("Mode: ").map(|mode| match mode {
        "leader" | "standalone" => MemberRole::Leader,
        "follower" => MemberRole::Follower,
        _ => MemberRole::Observer,
    });

    let out = &mut facts.findings;
    let Some(version) = field("Zookeeper version: ").and_then(|text| text.split(['-', ',']).next()) else {
        let found = "the command srvr returned no version of ZooKeeper";
        return out
            .add(Note, "status-hidden", found)
            .why("The member's version was not checked.")
            .remedy("Make sure that the server is ZooKeeper 3.6 or later.");
    };

    facts.version = format!("ZooKeeper {version}");
    if parse_version(version).is_some_and(|numbers| numbers < (3, 6, 0)) {
        out.add(Serious, "too-old", &format!("ZooKeeper {version} is too old"))
            .why("The server lacks requests that the locks rely on.")
            .remedy("Run ZooKeeper 3.6 or later.");
    }
}
