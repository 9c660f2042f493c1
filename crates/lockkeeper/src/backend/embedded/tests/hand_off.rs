//! The remote hand-off of a mutex, and its yields to outside waiters.

use std::sync::Arc;
use std::time::Duration;

use crate::backend::tests::stage::{Side, Stage};
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};
use crate::engine::{
    Acquire, Acquired, Audience, Busy, EntryRequest, FAIR_MUTEX, IfBusy, MUTEX, Notice, PLAIN_MUTEX, Release, Released,
    Subscription, Target,
};

const LEASE: u64 = 30_000;
const LIFE: u64 = 2_000;

/// Longer than waiters outside of the queue have to wait for their turn.
const LONG_TURN: u64 = 40;

/// A mutex, and processes that want it.
struct Scene {
    stage: Stage,
    target: Arc<Target>,
}

/// A process, subscribed to its process channel and the lock's, unless it is dead.
struct WaitingProcess {
    owner: Owner,
    ears: Vec<Subscription>,
}

fn retry_after(milliseconds: u64) -> Notice {
    Notice::RetryAfter(Duration::from_millis(milliseconds))
}

impl WaitingProcess {
    /// The messages on its process channel, oldest first.
    fn messages(&self) -> Vec<Notice> {
        let channel = self.ears[0].channel();
        std::iter::from_fn(|| channel.next_notice()).collect()
    }

    fn has_the_lock(&self) -> bool {
        matches!(self.messages().last(), Some(Notice::Granted(..)))
    }
}

impl Scene {
    fn new() -> Self {
        Self {
            stage: Stage::on(Side::Embedded),
            target: Arc::new(Target::new(&MUTEX, Name::new("a").unwrap())),
        }
    }

    fn process(&self) -> WaitingProcess {
        let owner = OwnerSource::new().next();
        let target = &self.target;
        let channels = [target.process_channel(owner.process()), target.channel().to_owned()];
        WaitingProcess {
            owner,
            ears: channels.map(|channel| self.stage.listen(&channel)).into(),
        }
    }

    fn ask(&self, process: &WaitingProcess) -> Acquire {
        Acquire {
            if_busy: IfBusy {
                entry: Some(EntryRequest { grace_ms: LIFE }),
                yields: true,
                ..IfBusy::GIVE_UP
            },
            block: 7,
            ..Acquire::new(&self.target, &process.owner, LEASE)
        }
    }

    fn acquire(&self, acquire: Acquire) -> Acquired {
        self.stage.reply(acquire).unwrap()
    }

    fn wait(&self, process: &WaitingProcess) -> Acquired {
        self.acquire(self.ask(process))
    }

    /// Sends an acquire that finds the lock busy and is enqueued.
    fn enqueue(&self, process: &WaitingProcess) -> Busy {
        match self.wait(process) {
            Acquired::Busy(busy) => busy,
            other => panic!("{other:?}"),
        }
    }

    /// Sends one acquire from outside the queue.
    fn try_once(&self) -> Acquired {
        self.poll(0)
    }

    /// Sends one acquire from outside the queue, whose caller then counts as polling.
    fn poll(&self, polls_for: u64) -> Acquired {
        self.acquire(Acquire {
            if_busy: IfBusy {
                polls_for_ms: Some(polls_for),
                ..IfBusy::GIVE_UP
            },
            ..Acquire::new(&self.target, &self.stage.owner(), LEASE)
        })
    }

    fn release(&self, process: &WaitingProcess, waits: bool) -> Released {
        let step = Release {
            queue_entry: self.ask(process).queue_entry().filter(|_| waits),
            ..Release::new(&self.target, &process.owner)
        };
        self.stage.reply(step).unwrap().outcome
    }

    fn left(&self) -> Option<u64> {
        self.stage.busy(&self.target)
    }
}

#[test]
fn a_release_hands_off_to_the_head_and_schedules_the_next_waiter() {
    let scene = Scene::new();
    let [holder, first, second] = [(); 3].map(|()| scene.process());
    let Acquired::Granted { first_token: token, .. } = scene.wait(&holder) else {
        panic!("it is free")
    };

    scene.enqueue(&first);
    scene.stage.pass(1);
    scene.enqueue(&second);
    // A waiter that asks again keeps its entry.
    scene.enqueue(&first);
    assert_eq!(scene.release(&holder, false), Released::Freed { receivers: 0 });

    let messages = first.messages();
    let [Notice::Granted(owner, reported)] = &*messages else {
        panic!("{messages:?}")
    };
    assert_eq!(owner, &first.owner);
    assert!(reported.first_token > token && reported.block == 7, "{reported:?}");
    assert_eq!(reported.life, Duration::from_millis(LIFE));
    assert_eq!(second.messages(), [retry_after(LIFE)]);

    // This TTL applies until the new holder reacts. It then has the whole lease and the same tokens.
    assert_eq!(scene.left(), Some(LIFE));
    assert_eq!(
        scene.wait(&first),
        Acquired::Granted {
            first_token: reported.first_token,
            block: reported.block
        }
    );
    assert_eq!(scene.left(), Some(LEASE));
}

#[test]
fn an_unresponsive_waiter_costs_only_the_handoff_ttl() {
    let scene = Scene::new();
    let [holder, first, second] = [(); 3].map(|()| scene.process());
    scene.wait(&holder);
    scene.enqueue(&first);
    scene.stage.pass(1);
    scene.enqueue(&second);

    scene.release(&holder, false);
    scene.stage.pass(LIFE);
    assert!(matches!(scene.wait(&second), Acquired::Granted { .. }));
}

#[test]
fn a_disconnected_or_departed_process_is_skipped() {
    let scene = Scene::new();
    let [holder, mut dead, mut gone, alive] = [(); 4].map(|()| scene.process());
    scene.wait(&holder);
    for process in [&dead, &gone, &alive] {
        scene.enqueue(process);
        scene.stage.pass(1);
    }

    dead.ears.clear();
    assert_eq!(scene.release(&gone, true), Released::NotThere);
    gone.ears.clear();

    scene.release(&holder, false);
    assert!(alive.has_the_lock());
}

#[test]
fn the_lock_is_free_where_nobody_listens() {
    let scene = Scene::new();
    let (holder, mut dead) = (scene.process(), scene.process());
    scene.wait(&holder);
    scene.enqueue(&dead);
    dead.ears.clear();
    scene.release(&holder, false);
    scene.stage.granted(&scene.target, &scene.stage.owner(), LEASE, 1);
}

/// Lets two processes alternate in holds of `LONG_TURN`. Returns the holds after which the queue yielded.
fn turns_of_others(scene: &Scene, turns: usize) -> Vec<usize> {
    let [mut holder, mut waiting] = [(); 2].map(|()| scene.process());
    scene.wait(&holder);
    scene.enqueue(&waiting);

    let mut free = Vec::new();
    for turn in 0..turns {
        scene.stage.pass(LONG_TURN);
        scene.release(&holder, false);
        let left = scene.enqueue(&holder).time_left_ms;
        if !waiting.has_the_lock() {
            free.push(turn);
            scene.stage.pass(left.expect("others come first"));
            assert!(matches!(scene.wait(&waiting), Acquired::Granted { .. }));
        }
        std::mem::swap(&mut holder, &mut waiting);
    }
    free
}

#[test]
fn outside_subscribers_get_a_turn_however_long_the_holds_are() {
    let scene = Scene::new();
    let java = scene.stage.listen(scene.target.channel());
    let free = turns_of_others(&scene, 12);
    assert!(
        free.len() >= 4 && free.len() <= 6,
        "a third to a half of the turns: {free:?}"
    );
    assert!(java.channel().messages() >= free.len() as u64);
}

#[test]
fn waiters_that_leave_no_trace_get_a_turn() {
    assert_eq!(turns_of_others(&Scene::new(), 25), [8, 16, 24]);
}

/// A process that is about to join the queue looks like an outside subscriber for a moment.
#[test]
fn a_new_subscriber_does_not_make_up_for_the_yields_before_it() {
    for (waited, expected) in [(1, 5), (40, 10), (200, 38)] {
        let scene = Scene::new();
        let [first, second] = [(); 2].map(|()| scene.process());
        scene.wait(&first);
        scene.enqueue(&second);
        scene.release(&first, false);

        scene.stage.pass(300 - waited);
        scene.enqueue(&first);
        scene.stage.pass(waited);

        let _newcomer = scene.process();
        scene.release(&second, false);
        assert_eq!(first.messages(), [retry_after(expected)]);
    }
}

#[test]
fn tries_are_recorded_only_beside_a_queue_and_once_a_second() {
    let scene = Scene::new();
    let record_after = |milliseconds| {
        scene.stage.pass(milliseconds);
        scene.try_once();
        scene.stage.text(scene.target.yield_key())
    };

    scene.wait(&scene.process());
    assert_eq!(record_after(0), None);

    scene.enqueue(&scene.process());
    let first = record_after(0);
    assert!(first.is_some());
    assert_eq!(record_after(1_000), first);
    assert_ne!(record_after(1), first);
}

#[test]
fn the_queue_yields_once_in_a_round() {
    let scene = Scene::new();
    let processes = [(); 4].map(|()| scene.process());
    for process in &processes {
        scene.wait(process);
        scene.stage.pass(1);
    }

    for pair in processes.windows(2) {
        scene.stage.pass(1_000);
        scene.release(&pair[0], false);
        assert!(pair[1].has_the_lock());
        scene.stage.pass(1);
        scene.enqueue(&pair[0]);
    }

    scene.release(&processes[3], false);
    assert_eq!(
        processes[0].messages().last(),
        Some(&retry_after(2_003_u64.div_ceil(64)))
    );
}

#[test]
fn a_round_that_outlasts_the_yield_record_still_ends_with_a_yield() {
    let scene = Scene::new();
    let processes = [(); 30].map(|()| scene.process());
    for process in &processes {
        scene.wait(process);
        scene.stage.pass(1);
    }

    for pair in processes.windows(2) {
        // Extends the lease of the hand-off.
        assert!(matches!(scene.wait(&pair[0]), Acquired::Granted { .. }));
        scene.stage.pass(25_000);
        scene.release(&pair[0], false);
        scene.stage.pass(1);
        scene.enqueue(&pair[0]);
    }

    scene.release(&processes[29], false);
    assert_eq!(processes[0].messages().last(), Some(&retry_after(100)));
}

#[test]
fn the_time_for_which_the_lock_was_free_earns_no_yield() {
    let scene = Scene::new();
    let [first, second, third] = [(); 3].map(|()| scene.process());
    scene.wait(&first);
    scene.enqueue(&second);
    scene.release(&first, false);
    scene.release(&second, false);

    scene.stage.pass(60_000);
    scene.wait(&first);
    scene.enqueue(&third);
    scene.stage.pass(1);

    scene.release(&first, false);
    assert!(third.has_the_lock());
}

#[test]
fn a_fair_waiter_gets_a_turn_and_is_woken() {
    let scene = Scene::new();
    let fair = Arc::new(Target::new(&FAIR_MUTEX, scene.target.name.clone()));
    let waiter = scene.process();
    let ear = scene.stage.listen(&fair.waiter_channel(waiter.owner.as_str()));
    let [holder, queued] = [(); 2].map(|()| scene.process());
    scene.wait(&holder);

    let wait = || {
        scene.acquire(Acquire {
            target: Arc::clone(&fair),
            ..scene.ask(&waiter)
        })
    };

    assert!(matches!(wait(), Acquired::Busy(_)));
    assert!(matches!(scene.release(&holder, false), Released::Freed { receivers } if receivers > 0));
    assert_eq!(
        ear.channel().messages(),
        1,
        "the lock is free, and there is no other queue"
    );

    // The fair waiter also gets a turn when the mutex has a queue.
    scene.wait(&holder);
    scene.enqueue(&queued);
    scene.release(&holder, false);
    assert!(queued.has_the_lock());

    scene.stage.pass(LONG_TURN);
    scene.enqueue(&holder);
    scene.release(&queued, false);
    assert_eq!(ear.channel().messages(), 2);
    assert!(matches!(wait(), Acquired::Granted { .. }));
}

#[test]
fn a_lone_holder_yields_for_as_long_as_another_client_polls() {
    for spec in [&MUTEX, &PLAIN_MUTEX] {
        let scene = Scene {
            target: Arc::new(Target::new(spec, Name::new("a").unwrap())),
            ..Scene::new()
        };
        let holder = scene.process();
        let hold_and_return = |milliseconds| {
            scene.stage.pass(milliseconds);
            scene.release(&holder, false);
            scene.acquire(Acquire {
                if_busy: IfBusy {
                    yields: true,
                    // Its own busy replies during a yield must not prolong the record.
                    polls_for_ms: Some(300),
                    ..IfBusy::GIVE_UP
                },
                ..scene.ask(&holder)
            })
        };

        scene.wait(&holder);
        scene.poll(300);

        assert!(matches!(hold_and_return(1), Acquired::Granted { .. }));
        assert!(matches!(hold_and_return(39), Acquired::Granted { .. }));
        assert_eq!(hold_and_return(41), Acquired::Busy(Busy::until(Some(10))));
        assert!(matches!(hold_and_return(10), Acquired::Granted { .. }));
        assert!(matches!(hold_and_return(210), Acquired::Granted { .. }));
        assert_eq!(scene.stage.text(scene.target.yield_key()), None);
    }
}

#[test]
fn a_clock_that_steps_back_starves_nobody() {
    let scene = Scene::new();
    let [holder, first, second] = [(); 3].map(|()| scene.process());
    scene.wait(&holder);

    // Records written while the clock was an hour ahead.
    let now = scene
        .stage
        .embedded()
        .server_time(scene.stage.embedded().run_due_work());
    let ahead = now + 3_600_000_000;
    let record = super::Foreign::Text(format!("{ahead} {ahead}"));
    scene.stage.put_foreign(scene.target.yield_key(), record, None);

    scene.enqueue(&first);
    scene.release(&holder, false);
    assert!(first.has_the_lock(), "the record of the future does not count");

    scene.stage.pass(LONG_TURN);
    scene.enqueue(&second);
    let java = scene.stage.listen(scene.target.channel());
    scene.release(&first, false);
    assert_eq!(java.channel().messages(), 1);
}

/// Sets up a yield. Returns the head of the queue, and the process that has just released.
fn turn_of_others(scene: &Scene) -> (WaitingProcess, WaitingProcess) {
    let [released, first] = [(); 2].map(|()| scene.process());
    scene.wait(&first);
    scene.enqueue(&released);
    scene.release(&first, false);
    assert!(released.has_the_lock());

    scene.stage.pass(5 * 64);
    scene.enqueue(&first);
    let seen = first.ears[1].channel().seen(Audience::Queue);

    scene.release(&released, false);
    assert_eq!(first.messages(), [retry_after(5)], "the turn of others");
    assert!(first.ears[1].channel().is_unchanged(seen), "the queue was woken");

    (released, first)
}

#[test]
fn a_queueing_client_cannot_take_the_turn_of_outside_waiters() {
    let scene = Scene::new();
    let (released, _first) = turn_of_others(&scene);

    // The first attempt of a caller has no entry yet.
    let again = Acquire {
        if_busy: IfBusy {
            yields: true,
            ..IfBusy::GIVE_UP
        },
        ..scene.ask(&released)
    };

    let Acquired::Busy(busy) = scene.acquire(again) else {
        panic!("a process that comes back took the turn of those who wait")
    };
    assert!(busy.time_left_ms.is_some_and(|left| left > 0));
    assert!(matches!(scene.try_once(), Acquired::Granted { .. }));
}

#[test]
fn leaving_the_queue_of_a_free_lock_wakes_the_next_waiter() {
    let scene = Scene::new();
    let (released, first) = turn_of_others(&scene);
    let left = scene.enqueue(&released).time_left_ms.expect("the rest of the turn");
    assert_eq!(released.messages(), []);

    assert_eq!(scene.release(&first, true), Released::NotThere);
    assert_eq!(released.messages(), [retry_after(left)]);

    // While the lock is held, the waiters are woken by its release.
    assert!(matches!(scene.try_once(), Acquired::Granted { .. }));
    scene.enqueue(&first);
    assert_eq!(scene.release(&released, true), Released::NotThere);
    assert_eq!(first.messages(), []);
}
