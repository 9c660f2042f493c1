//! The report of `close` names every lock that closing has freed.

use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::Keeper;

/// Drops a task as soon as it is woken, as another thread may before the waking one goes on.
#[derive(Default)]
struct DropsWhenWoken(Mutex<Option<BoxFuture<'static, ()>>>);

impl Wake for DropsWhenWoken {
    fn wake(self: Arc<Self>) {
        let task = self.0.lock().unwrap().take();
        drop(task);
    }
}

#[test(paused)]
async fn it_names_all_locks_of_a_set_that_is_dropped_when_its_first_is_lost() {
    let keeper = Keeper::embedded();
    let guard = keeper.multi_lock(["a", "b", "c"]).lock().await.unwrap();
    let mut holder = async move { drop(guard.lost().await) }.boxed();

    let dropper = Arc::new(DropsWhenWoken::default());
    let waker = Waker::from(Arc::clone(&dropper));
    assert!(holder.poll_unpin(&mut Context::from_waker(&waker)).is_pending());
    *dropper.0.lock().unwrap() = Some(holder);

    assert_eq!(keeper.close().await.freed, ["a", "b", "c"]);
}
