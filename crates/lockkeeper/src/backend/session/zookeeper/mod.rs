//! ZooKeeper as a store of the consensus engine, with the nodes of Curator's recipes.
//!
//! The driver, `zookeeper-client`, speaks the protocol. This module chooses the member, times the requests and decides
//! what they prove. It needs ZooKeeper 3.6 or later.

mod connection;
mod containers;
mod error;
mod liveness;
mod members;
mod mirror;
mod node;
mod probe;
mod read;
mod session;
mod size;
mod survey;
mod tree;
mod tunnel;
mod watch;
mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use self::members::ZooKeeperMembers;
use self::session::ZooKeeperSession;
use crate::backend::session::config::ConsensusConfig;
use crate::backend::session::store::{Ensemble, MemberFacts, Session, SessionFuture};
use crate::base::clock::Clock;
use crate::error::Error;

#[derive(Debug)]
pub(crate) struct ZooKeeperEnsemble {
    members: Arc<ZooKeeperMembers>,
    round_trips: Arc<AtomicU64>,
}

impl ZooKeeperEnsemble {
    /// Checks the settings, without connecting.
    pub(crate) fn new(config: &ConsensusConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        Ok(Self {
            members: Arc::new(ZooKeeperMembers::new(config, clock)?),
            round_trips: Arc::default(),
        })
    }
}

impl Ensemble for ZooKeeperEnsemble {
    fn open(&self) -> SessionFuture<'_, Arc<dyn Session>> {
        Box::pin(async {
            let session = ZooKeeperSession::open(Arc::clone(&self.members), Arc::clone(&self.round_trips)).await?;
            Ok(session as _)
        })
    }

    fn survey(&self, member: usize) -> SessionFuture<'_, MemberFacts> {
        Box::pin(survey::survey(&self.members, member))
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}
