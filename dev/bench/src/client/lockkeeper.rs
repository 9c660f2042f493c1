//! Lockkeeper with its default settings.

use lockkeeper::{Keeper, Layout, Mutex, MutexGuard};

use super::{Client, Lock};

#[derive(Clone, Debug)]
pub(crate) struct Lockkeeper {
    keeper: Keeper,
    layout: Layout,
    fair: bool,
}

impl Lockkeeper {
    pub(crate) async fn connect(url: &str, layout: Layout, local_handoff: bool) -> Self {
        let builder = Keeper::builder();
        // Call the setter only to disable hand-off, so that the other case measures the real defaults.
        let builder = if local_handoff {
            builder
        } else {
            builder.local_handoff(false)
        };
        Self {
            keeper: builder.connect(url).await.expect("the server answers"),
            layout,
            fair: false,
        }
    }

    pub(crate) fn fair(self) -> Self {
        Self { fair: true, ..self }
    }
}

impl Client for Lockkeeper {
    type Lock = Mutex;

    fn lock_named(&self, name: &str) -> Mutex {
        match self.layout {
            _ if self.fair => self.keeper.fair_mutex(name),
            Layout::Redisson => self.keeper.mutex(name),
            layout => self.keeper.mutex(name).layout(layout),
        }
    }
}

impl Lock for Mutex {
    type Held = MutexGuard;

    async fn acquire(&self) -> MutexGuard {
        self.lock().await.expect("the lock is granted")
    }

    async fn release(&self, held: MutexGuard) {
        held.unlock().await.expect("the lock is released");
    }
}
