//! The workloads of detached holds, which no peer has. The line "lock and unlock" serves for comparison.

use std::time::Duration;

use lockkeeper::{DetachedHold, Error, Mutex};
use tokio::sync::OnceCell;

use crate::figure::Figure::{Rate, Requests, ServerTime};
use crate::line::{Line, USUAL};
use crate::load::{Load, Names, Object, Section};
use crate::server::Deployment::{Etcd, Postgres, Redis};

const TIME: Duration = Duration::from_mins(10);

const fn near(name: &'static str, title: &'static str, object: Object) -> Line {
    Line {
        name,
        title,
        deployments: &[Redis, Postgres, Etcd],
        load: Load::new(1, Names::PerTask, Section::Empty).on(object),
        peers: Some(&[]),
        figures: &[Rate, ServerTime, Requests],
        ..USUAL
    }
}

const fn far(name: &'static str, title: &'static str, object: Object) -> Line {
    Line {
        delay: Some(Duration::from_millis(1)),
        figures: &[Rate],
        ..near(name, title, object)
    }
}

pub(crate) const DETACHED_LINES: &[Line] = &[
    near("attached", "lock and unlock", Object::Mutex),
    near("detach", "lock, detach and release", Object::DetachedMutex),
    near("covered", "an extension that is covered", Object::CoveredExtension),
    near("extend", "lock, detach, extend and release", Object::LongerExtension),
    near("resume", "lock, detach, resume and unlock", Object::ResumedMutex),
    far("far-attached", "1 ms away: lock and unlock", Object::Mutex),
    far(
        "far-detach",
        "1 ms away: lock, detach and release",
        Object::DetachedMutex,
    ),
    far(
        "far-covered",
        "1 ms away: an extension that is covered",
        Object::CoveredExtension,
    ),
    far(
        "far-extend",
        "1 ms away: lock, detach, extend and release",
        Object::LongerExtension,
    ),
    far(
        "far-resume",
        "1 ms away: lock, detach, resume and unlock",
        Object::ResumedMutex,
    ),
];

/// The calls that one task repeats.
#[derive(Debug)]
pub(crate) struct DetachedUse {
    mutex: Mutex,
    object: Object,
    /// The hold of [`Object::CoveredExtension`].
    lasting: OnceCell<DetachedHold>,
}

impl DetachedUse {
    pub(crate) fn new(mutex: Mutex, object: Object) -> Self {
        let lasting = OnceCell::new();
        Self { mutex, object, lasting }
    }

    pub(crate) async fn make(&self) -> Result<(), Error> {
        let mutex = &self.mutex;
        let detach = async || mutex.lock().await?.detach(TIME).await;
        match self.object {
            Object::CoveredExtension => {
                let hold = self.lasting.get_or_try_init(detach).await?;
                mutex.extend(hold, TIME / 10).await.map(drop)
            }
            Object::LongerExtension => {
                let hold = mutex.extend(&detach().await?, 2 * TIME).await?;
                mutex.release(&hold).await.map(drop)
            }
            Object::ResumedMutex => mutex.resume(&detach().await?).await?.unlock().await.map(drop),
            _ => mutex.release(&detach().await?).await.map(drop),
        }
    }
}
