//! The library must not call a waker while it holds an internal lock.
//!
//! A waker can run arbitrary code, such as the destructor of a task whose executor is gone.

use std::pin::Pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use lockkeeper::{Keeper, Lease};

use crate::fixture::clock::SteeredClock;

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A task whose executor is gone. Only its waker owns it, so waking drops it.
struct Orphan(Mutex<Option<Work>>);

impl Wake for Orphan {
    fn wake(self: Arc<Self>) {
        drop(self.0.lock().unwrap().take());
    }
}

/// Polls `work` once, and leaves it to its waker.
fn start_as_orphan(work: impl Future<Output = ()> + Send + 'static) {
    let task = Arc::new(Orphan(Mutex::new(Some(Box::pin(work)))));
    let waker = Waker::from(Arc::clone(&task));

    let mut work = task.0.lock().unwrap();
    let polled = work.as_mut().unwrap().as_mut().poll(&mut Context::from_waker(&waker));
    assert_eq!(polled, Poll::Pending);
}

/// Runs the case on its own thread, so that a deadlock fails the test.
fn assert_no_deadlock(case: impl Future<Output = ()> + Send + 'static) {
    let (done, finished) = mpsc::channel();
    std::thread::spawn(move || {
        // With one thread, no reply is processed before the orphan is polled.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(case);
        done.send(()).unwrap();
        runtime.shutdown_background();
    });

    finished
        .recv_timeout(Duration::from_secs(10))
        .expect("a deadlock, or a failed case");
}

#[test]
fn waking_a_caller_on_close_may_drop_its_task() {
    assert_no_deadlock(async {
        let keeper = Keeper::embedded();
        let other = keeper.embedded_peer().unwrap();
        let _held = other.mutex("seat").lock().await.unwrap();

        let waiting = keeper.mutex("seat");
        start_as_orphan(async move { drop(waiting.lock().await) });
        keeper.close().await;
    });
}

#[test]
fn reporting_a_loss_may_drop_the_holder() {
    assert_no_deadlock(async {
        let clock = SteeredClock::running();
        clock.stop();
        let keeper = Keeper::builder().clock(clock.clone()).embedded();

        let mutex = keeper.mutex("seat").lease(Lease::fixed(Duration::from_millis(200)));
        let guard = mutex.lock().await.unwrap();

        start_as_orphan(async move {
            guard.lost().await;
            drop(guard);
        });

        // The first `try_lock` after the deadline wakes the holder with the loss, before any timer does.
        for _ in 0..30 {
            clock.put_forward(Duration::from_millis(10));
            if let Ok(guard) = mutex.try_lock().await {
                guard.unlock().await.unwrap();
                return;
            }
        }
        panic!("never free");
    });
}
