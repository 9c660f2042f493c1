//! Limits how many loops of a keeper run their work at once, for `KeeperBuilder::max_running_jobs`.
//!
//! This is a semaphore whose waiters can leave and come back to their old place, which tokio's does not allow. A loop
//! leaves while another replica has its job's lock, and when a new scheduled time comes.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::base::lock;
use crate::base::name::Name;
use crate::error::{Error, InvalidInput};

/// How many of the jobs that have the slots a warning names.
const NAMED_HOLDERS: usize = 5;

#[derive(Debug)]
pub(super) struct JobSlots {
    total: usize,
    state: Mutex<SlotState>,
}

/// No slot is free while a loop waits.
#[derive(Debug, Default)]
struct SlotState {
    /// The jobs that have the slots, in the order in which they have got them.
    taken: BTreeMap<u64, Name>,
    last_serial: u64,
    last_place: u64,
    waiting: BTreeMap<u64, (Name, oneshot::Sender<Slot>)>,
}

impl JobSlots {
    pub(super) fn new(total: usize) -> Arc<Self> {
        Arc::new(Self {
            total,
            state: Mutex::default(),
        })
    }

    fn take_free(self: &Arc<Self>, state: &mut SlotState, job: &Name) -> Option<Slot> {
        (state.taken.len() < self.total).then(|| self.give_to(state, job.clone()))
    }

    fn give_to(self: &Arc<Self>, state: &mut SlotState, job: Name) -> Slot {
        state.last_serial += 1;
        state.taken.insert(state.last_serial, job);
        Slot(Some((Arc::clone(self), state.last_serial)))
    }
}

/// The right to run one job, with its key among the taken slots. Dropping it passes it to the first loop that waits.
#[derive(Debug)]
pub(super) struct Slot(Option<(Arc<JobSlots>, u64)>);

impl Drop for Slot {
    fn drop(&mut self) {
        while let Some((slots, serial)) = self.0.take() {
            let mut state = lock(&slots.state);
            state.taken.remove(&serial);
            let Some((_, (job, next))) = state.waiting.pop_first() else {
                return;
            };
            let slot = slots.give_to(&mut state, job);
            drop(state);

            // That loop has just left. This call passes the slot on, so the rejected value must not.
            if let Err(mut rejected) = next.send(slot) {
                self.0 = rejected.0.take();
            }
        }
    }
}

/// One loop's claim to a slot.
pub(super) struct SlotClaim {
    slots: Arc<JobSlots>,
    job: Name,
    place: Option<u64>,
    is_unserved: bool,
}

impl SlotClaim {
    pub(super) fn new(slots: &Arc<JobSlots>, job: &Name) -> Result<Self, Error> {
        if slots.total == 0 {
            let detail = "max_running_jobs is 0, so no job could ever run; allow at least 1";
            return Err(Error::invalid(InvalidInput::Configuration, detail));
        }
        Ok(Self {
            slots: Arc::clone(slots),
            job: job.clone(),
            place: None,
            is_unserved: false,
        })
    }

    /// Waits for a slot: at this loop's old place, or else behind all others.
    pub(super) async fn wait(&mut self) -> Slot {
        let (sender, slot) = oneshot::channel();
        let place = {
            let mut state = lock(&self.slots.state);
            state.last_place += 1;
            let place = *self.place.get_or_insert(state.last_place);
            if let Some(slot) = self.slots.take_free(&mut state, &self.job) {
                self.is_unserved = false;
                return slot;
            }
            state.waiting.insert(place, (self.job.clone(), sender));
            place
        };

        self.is_unserved = true;
        let _leave = DropGuard::new((), |()| {
            // The sender is dropped after the state is unlocked, because that wakes a task.
            let _sender = lock(&self.slots.state).waiting.remove(&place);
        });
        let slot = slot.await.expect("only this call drops the sender unused");
        self.is_unserved = false;
        slot
    }

    pub(super) fn take_free(&self) -> Option<Slot> {
        self.slots.take_free(&mut lock(&self.slots.state), &self.job)
    }

    /// The names of the jobs that have had their slots for the longest time.
    pub(super) fn oldest_holders(&self) -> Vec<String> {
        let state = lock(&self.slots.state);
        state.taken.values().take(NAMED_HOLDERS).map(Name::to_string).collect()
    }

    /// Whether the latest wait has ended without a slot.
    pub(super) const fn is_unserved(&self) -> bool {
        self.is_unserved
    }

    pub(super) const fn give_up_place(&mut self) {
        self.place = None;
        self.is_unserved = false;
    }
}
