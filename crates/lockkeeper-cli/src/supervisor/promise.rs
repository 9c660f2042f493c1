//! A one-shot channel from another thread to the supervisor.
//!
//! The holder thread sends the acquired lock through it. The supervisor sleeps in `poll`, where an ordinary channel
//! could not wake it, so the sender also triggers the supervisor's [`Waker`].

use super::waker::Waker;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

/// The sending end. Dropping it without [`fulfil`](Self::fulfil) ends the wait with [`Waited::Gone`].
#[derive(Debug)]
pub struct Promise<T> {
    // Set to `None` on drop, so that the channel is already closed when the supervisor wakes.
    sender: Option<Sender<T>>,
    waker: Waker,
}

/// The receiving end.
#[derive(Debug)]
pub struct Promised<T>(Receiver<T>);

/// How a wait ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Waited<T> {
    /// The value arrived, or the pause elapsed.
    Done(T),
    /// This signal interrupted the wait.
    Interrupted(i32),
    /// The promise was dropped, so the value will never arrive.
    Gone,
}

pub(super) fn promise<T>(waker: Waker) -> (Promise<T>, Promised<T>) {
    let (sender, receiver) = channel();
    (
        Promise {
            sender: Some(sender),
            waker,
        },
        Promised(receiver),
    )
}

impl<T> Promise<T> {
    /// Sends the value.
    ///
    /// # Errors
    ///
    /// Returns the value if the receiver was dropped, so that the caller can release a lock.
    pub fn fulfil(self, value: T) -> Result<(), T> {
        match &self.sender {
            Some(sender) => sender.send(value).map_err(|unsent| unsent.0),
            None => Err(value),
        }
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        self.sender = None;
        self.waker.wake();
    }
}

impl<T> Promised<T> {
    pub(super) fn try_receive(&self) -> Option<Waited<T>> {
        match self.0.try_recv() {
            Ok(value) => Some(Waited::Done(value)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Waited::Gone),
        }
    }
}
