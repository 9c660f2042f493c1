//! The groups of writes, in virtual time, with a store that only records its requests.

use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{join_all, poll_immediate};
use tokio::time::{Instant, sleep};

use crate::backend::session::grouping::{GroupSender, Grouping};
use crate::backend::session::store::SessionFuture;
use crate::base::lock;
use crate::engine::{Cause, StepError};
use crate::error::{Effect, Refusal};

/// So many concurrent writes are sent alone.
const ALONE: usize = 8;

const CAPACITY: usize = 16;

/// The time of each request.
const LATENCY_MS: u64 = 10;

/// Each write is a number, and so is its reply.
struct Recorder {
    grouping: Grouping<Self>,
    began: Instant,
    /// The writes of each request, and the millisecond at which it left.
    requests: Mutex<Vec<(u128, Vec<usize>)>>,
    /// The reply to each group.
    group_error: Mutex<Option<StepError>>,
}

impl GroupSender for Recorder {
    type Write = usize;
    type Reply = usize;

    fn send_alone(&self, write: usize) -> SessionFuture<'_, usize> {
        Box::pin(async move {
            self.request(&[write]).await;
            Ok(write)
        })
    }

    fn send_group(&self, writes: Vec<usize>) -> SessionFuture<'_, Vec<usize>> {
        Box::pin(async move {
            assert!(writes.len() > 1);
            self.request(&writes).await;
            lock(&self.group_error).clone().map_or(Ok(writes), Err)
        })
    }
}

impl Recorder {
    fn new() -> Self {
        Self {
            grouping: Grouping::new(CAPACITY),
            began: Instant::now(),
            requests: Mutex::default(),
            group_error: Mutex::default(),
        }
    }

    async fn request(&self, writes: &[usize]) {
        lock(&self.requests).push((self.began.elapsed().as_millis(), writes.to_vec()));
        sleep(Duration::from_millis(LATENCY_MS)).await;
    }

    async fn write(&self, write: usize, name: usize, size: usize) -> Result<usize, StepError> {
        self.grouping.send(self, &[&name.to_string()], size, write).await
    }

    /// Makes concurrent writes of size 1, each with a name of its own.
    async fn burst(&self, writes: Range<usize>) -> Vec<Result<usize, StepError>> {
        join_all(writes.map(|write| self.write(write, write, 1))).await
    }

    /// Takes the requests that had several writes.
    fn groups(&self) -> Vec<(u128, Vec<usize>)> {
        let requests = std::mem::take(&mut *lock(&self.requests));
        requests.into_iter().filter(|(_, writes)| writes.len() > 1).collect()
    }

    /// The sizes of the groups in a burst whose writes all succeed.
    async fn sizes_in_burst(&self, grouped: usize) -> Vec<usize> {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(self.burst(0..ALONE + grouped).await, succeeded(0..ALONE + grouped));
        self.groups().iter().map(|(_, writes)| writes.len()).collect()
    }
}

fn succeeded(writes: Range<usize>) -> Vec<Result<usize, StepError>> {
    writes.map(Ok).collect()
}

fn refused(refusal: Refusal) -> Option<StepError> {
    Some(StepError::none(Cause::Refused(refusal, String::new())))
}

#[test(paused)]
async fn a_few_writes_leave_alone_and_at_once() {
    let store = Recorder::new();
    assert_eq!(store.burst(0..ALONE).await, succeeded(0..ALONE));
    assert_eq!(
        *lock(&store.requests),
        Vec::from_iter((0..ALONE).map(|write| (0, vec![write])))
    );
}

#[test(paused)]
async fn a_full_group_leaves_at_once_and_the_last_after_a_millisecond() {
    let (store, full) = (Recorder::new(), ALONE + CAPACITY);
    assert_eq!(store.burst(0..full + 3).await, succeeded(0..full + 3));
    let expected = [(0, Vec::from_iter(ALONE..full)), (1, Vec::from_iter(full..full + 3))];
    assert_eq!(store.groups(), expected);
}

#[test(paused)]
async fn a_group_leaves_at_the_next_reply() {
    let store = Recorder::new();
    let mut early = Box::pin(store.burst(0..ALONE));
    assert!(poll_immediate(&mut early).await.is_none());
    sleep(Duration::from_millis(LATENCY_MS)).await;
    // The early writes have their replies, but take them only after the later ones have joined.
    tokio::join!(biased; store.burst(ALONE..ALONE + 2), early);
    assert_eq!(store.groups(), [(LATENCY_MS.into(), vec![ALONE, ALONE + 1])]);
}

#[test(paused)]
async fn writes_of_one_name_share_no_group_and_keep_their_order() {
    let store = Recorder::new();
    let names = (0..ALONE).chain([100, 101, 100, 102]);
    join_all(names.enumerate().map(|(write, name)| store.write(write, name, 1))).await;
    assert_eq!(store.groups(), [(0, vec![8, 9]), (1, vec![10, 11])]);
}

#[test(paused)]
async fn a_write_of_more_than_half_a_group_leaves_alone() {
    for (size, group) in [(CAPACITY / 2, vec![8, 9, 10]), (CAPACITY / 2 + 1, vec![8, 10])] {
        let store = Recorder::new();
        let sizes = [1; ALONE].into_iter().chain([1, size, 1]);
        join_all(sizes.enumerate().map(|(write, size)| store.write(write, write, size))).await;
        assert_eq!(store.groups(), [(1, group)]);
    }
}

#[test(paused)]
async fn writes_are_grouped_for_a_tenth_of_a_second_after_a_burst_but_never_a_lone_one() {
    for (at_ms, groups) in [(99, vec![(100, vec![1, 2])]), (100, Vec::new())] {
        let store = Recorder::new();
        store.burst(0..ALONE + 1).await;
        store.groups();
        tokio::time::sleep_until(store.began + Duration::from_millis(at_ms)).await;
        store.burst(0..3).await;
        assert_eq!(lock(&store.requests)[0], (at_ms.into(), vec![0]));
        assert_eq!(store.groups(), groups);
    }
}

#[test(paused)]
async fn a_group_that_is_too_large_is_sent_alone_and_halves_the_capacity() {
    let store = Recorder::new();
    *lock(&store.group_error) = refused(Refusal::Other);
    assert_eq!(store.sizes_in_burst(16).await, [16]);
    assert_eq!(store.sizes_in_burst(16).await, [8, 8]);
    assert_eq!(store.sizes_in_burst(8).await, [4, 4]);
    *lock(&store.group_error) = None;
    assert_eq!(store.sizes_in_burst(8).await, [4, 4]);
    // Each group that succeeds adds one, up to the limit.
    assert_eq!(store.sizes_in_burst(12).await, [6, 6]);
    store.sizes_in_burst(100).await;
    assert_eq!(store.sizes_in_burst(18).await, [16, 2]);
}

#[test(paused)]
async fn a_group_that_one_name_fails_is_sent_alone_and_keeps_the_capacity() {
    let store = Recorder::new();
    *lock(&store.group_error) = refused(Refusal::Permission);
    for _ in 0..2 {
        assert_eq!(store.sizes_in_burst(16).await, [16]);
    }
}

#[test(paused)]
async fn a_group_that_may_have_run_is_never_sent_again() {
    let causes = [
        Cause::Unreachable("reset".to_owned()),
        Cause::Refused(Refusal::Other, String::new()),
    ];
    for error in causes.map(StepError::possible) {
        let store = Recorder::new();
        *lock(&store.group_error) = Some(error.clone());
        assert_eq!(
            store.burst(0..ALONE + 2).await[ALONE..],
            [Err(error.clone()), Err(error)]
        );
        assert_eq!(lock(&store.requests).len(), ALONE + 1);
    }
}

#[test(paused)]
async fn dropping_the_first_write_of_a_group_fails_the_others_as_unanswered() {
    let store = Recorder::new();
    let mut writes = Vec::from_iter((0..ALONE + 2).map(|write| Box::pin(store.write(write, write, 1))));
    for write in &mut writes {
        assert!(poll_immediate(write).await.is_none());
    }
    drop(writes.remove(ALONE));
    let error = writes.pop().unwrap().await.unwrap_err();
    assert!(error.is_unanswered() && error.effect == Effect::Possible, "{error:?}");
    drop(writes);
    assert_eq!(
        store.sizes_in_burst(2).await,
        [2],
        "dropped writes still count as in flight"
    );
}
