//! ZooKeeper as a store of the session engine, with the nodes of Curator's recipes.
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
use std::sync::atomic::Ordering;

use futures_util::FutureExt;

pub(crate) use self::members::ZooKeeperEnsemble;
use self::session::ZooKeeperSession;
use crate::backend::session::consensus;
use crate::backend::session::store::{Ensemble, Session, SessionFacts, SessionFuture};
use crate::engine::diagnosis::Diagnosis;

impl Ensemble for ZooKeeperEnsemble {
    fn open(self: Arc<Self>) -> SessionFuture<'static, Arc<dyn Session>> {
        Box::pin(async { Ok(ZooKeeperSession::open(self).await? as _) })
    }

    fn diagnose<'a>(&'a self, session: SessionFuture<'a, SessionFacts>) -> SessionFuture<'a, Vec<Diagnosis>> {
        consensus::diagnose(&self.config, |member| survey::survey(self, member).boxed(), session).boxed()
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}
