//! Sample steps for each kind of object.
//!
//! Some tests must cover every object and every script, and take their steps from here. Examples are the differential
//! test, and the test that compares each script's call with the keys and arguments that its opening comment lists.
//!
//! A new operation must be added to [`operations`], or those tests miss it.

use std::sync::Arc;

use redis::Cmd;

use crate::backend::recipes::calls::{Window, return_ticket_call};
use crate::backend::recipes::script::{Script, keys_of};
use crate::backend::recipes::{calls_of, mutex, plain_mutex};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Action, BarrierAction, EntryRequest, ForceRelease, Freshness, InFlightRequests, Inspect, MUTEX, NewTtl,
    ObjectSpec, Operation, PLAIN_MUTEX, Release, Renew, RenewalKind, ReturnTicket, SEMAPHORE, Step, Target, Ticket,
    TicketRole,
};

/// The lease of the samples, in milliseconds.
const LEASE: u64 = 5_000;

/// The use-by and the timeout that the sample requests pass to their scripts, in microseconds.
pub(crate) const WINDOW: Window = Window {
    use_by: 1_700_000_000_000_000,
    timeout: 2_000_000,
};

/// The target with this name.
pub(crate) fn target(spec: &'static ObjectSpec, name: Name) -> Arc<Target> {
    Arc::new(Target::new(spec, name))
}

/// A sample owner id that is valid for this kind of object.
pub(crate) fn owner(spec: &ObjectSpec) -> Owner {
    Owner::from_text(match spec {
        // One permit id, which has 32 hexadecimal digits.
        spec if spec == &SEMAPHORE => "61616161616161616161616161616161",
        _ => "asker:1",
    })
}

/// A new ticket for one permit. Its caller has waited long enough for the queue to bind.
pub(crate) fn ticket(id: &Owner) -> Ticket {
    Ticket {
        id: id.clone(),
        permits: 1,
        number: None,
        waited_ms: 100,
        is_shared: false,
    }
}

/// The step that returns a [`ticket`].
pub(crate) fn return_ticket(target: &Arc<Target>, id: &Owner) -> Step {
    Step::ReturnTicket(ReturnTicket {
        target: Arc::clone(target),
        ticket: ticket(id),
    })
}

/// One sample of each operation of an object. The numbers in the samples are arbitrary valid values.
///
/// The samples can run in this order. For example, a latch's count is set first, and the latch is removed last.
pub(crate) fn operations(spec: &ObjectSpec) -> Vec<Action> {
    match spec.kind {
        ObjectKind::Mutex => vec![Action::RaiseToken {
            token: 7,
            granted_at_us: 7,
        }],
        ObjectKind::Job => vec![
            Action::RaiseMark {
                start_ms: 7_000,
                ttl_ms: LEASE,
                must_expire: false,
            },
            Action::ReadMark(Freshness::Current),
        ],
        ObjectKind::Latch => vec![
            Action::SetCount(3),
            Action::Count,
            Action::AwaitLatch { since: Some(1) },
            Action::CountDown,
            Action::RemoveLatch,
        ],
        ObjectKind::Semaphore => vec![
            Action::SetPermits(3),
            Action::DeclarePermits(4),
            Action::CountPermits,
            Action::DrainPermits,
            Action::RemovePermits,
        ],
        ObjectKind::CountingSemaphore => vec![
            Action::TrySetPermits {
                permits: 3,
                life_ms: None,
            },
            Action::CountPermits,
            Action::AddPermits {
                permits: 1,
                if_there: true,
            },
            Action::DrainPermits,
            Action::RemovePermits,
        ],
        ObjectKind::Barrier => {
            let parties = 2;
            let lease_ms = 5_000;
            let actions = [
                BarrierAction::Query,
                BarrierAction::Arrive {
                    parties,
                    lease_ms,
                    acts: true,
                },
                BarrierAction::Heartbeat { lease_ms },
                BarrierAction::Open { lease_ms },
                BarrierAction::Leave { lease_ms },
                BarrierAction::Reset { parties },
            ];
            actions.map(Action::Barrier).to_vec()
        }
        _ => Vec::new(),
    }
}

/// The steps that detach the hold of `owner`, extend it and resume it. The last releases the detached id in vain.
pub(crate) fn transfers(target: &Arc<Target>, owner: &Owner) -> [Step; 4] {
    let detached = Owner::from_text("asker:2").detached();
    let transfer = |from: &Owner, to: &Owner, lease_ms| {
        Step::Acquire(Acquire {
            from: Some(from.clone()),
            note: (from == owner).then(|| "a note".into()),
            ..Acquire::new(target, to, lease_ms)
        })
    };
    [
        transfer(owner, &detached, LEASE),
        transfer(&detached, &detached, 2 * LEASE),
        transfer(&detached, owner, LEASE),
        Step::Release(Release::new(target, &detached)),
    ]
}

/// One sample of each step that the object supports. They can run in this order, so an acquire precedes its release.
pub(crate) fn steps(target: &Arc<Target>, owner: &Owner) -> Vec<Step> {
    let calls = calls_of(target.spec);
    let asking = Acquire::new(target, owner, LEASE);
    let mut steps = vec![Step::Inspect(Inspect::of(target.name.clone()))];

    // Building the call fails for an object that cannot be acquired, such as a latch.
    if calls.acquire(&asking, WINDOW).is_ok() {
        // A try, and a waiter. The waiter also states that the semaphore has 3 permits in total. Other objects ignore
        // that number.
        steps.push(Step::Acquire(asking.clone()));
        let mut waiting = Acquire {
            total_permits: Some(3),
            ..asking
        };
        waiting.if_busy.entry = Some(EntryRequest { grace_ms: 2_000 });
        if target.has_tickets_for(1) {
            waiting.ticket_role = TicketRole::Joins(ticket(owner));
        }
        steps.push(Step::Acquire(waiting));

        if target.has_tickets_for(1) {
            steps.push(return_ticket(target, owner));
        }
        if target.spec.kind.has_holders() {
            steps.push(Step::Renew(vec![Renew {
                kind: RenewalKind::Scheduled,
                target: Arc::clone(target),
                owner: owner.clone(),
                ttl: NewTtl::AtLeast(LEASE),
                longest_ms: LEASE,
                requests: Arc::new(InFlightRequests::new()),
            }]));
        }

        if target.spec.kind == ObjectKind::RwLock {
            // An acquire with `from` replaces the hold of that owner id. It is an upgrade if the target is the write
            // lock, and otherwise a downgrade. The first sample moves the hold to `owner`, and the second away from it.
            let other = Owner::from_text("asker:2");
            for (owner, from) in [(owner, &other), (&other, owner)] {
                steps.push(Step::Acquire(Acquire {
                    from: Some(from.clone()),
                    ..Acquire::new(target, owner, LEASE)
                }));
            }
        }
        if [&MUTEX, &PLAIN_MUTEX].contains(&target.spec) {
            steps.extend(transfers(target, owner));
        }
        steps.push(Step::Release(Release::new(target, owner)));
    }

    let mut changes = 0;
    for action in operations(target.spec) {
        // A *change* is an action whose result is stored under its idempotency key. Two changes with the same key would
        // count as a request and its retry, and the second would not run. So the keys are:
        //
        // - for the first change, the owner id;
        // - for each later change, the owner id with a number;
        // - for any other action, the owner id.
        let idempotency_key = match changes {
            0 => owner.clone(),
            _ if action.is_change() => Owner::from_text(&format!("{}:{changes}", owner.as_str())),
            _ => owner.clone(),
        };
        changes += u32::from(action.is_change());
        steps.push(Step::Operate(Operation::new(target, action, &idempotency_key)));
    }

    if calls.force_release(target).is_ok() {
        steps.push(Step::ForceRelease(ForceRelease(Arc::clone(target))));
    }
    steps
}

/// The general script of a step, and the command that runs it. `None` for an inspection, which has only a name and so
/// belongs to no particular kind of object.
pub(crate) fn call_of(step: &Step) -> Option<(&'static Script, Cmd)> {
    let call = match step {
        Step::Acquire(step) => calls_of(step.target.spec).acquire(step, WINDOW),
        Step::Release(step) => calls_of(step.target.spec).release(step),
        Step::ForceRelease(ForceRelease(target)) => calls_of(target.spec).force_release(target),
        Step::Operate(step) => calls_of(step.target.spec).operate(step, WINDOW),
        Step::Renew(entries) => Ok(calls_of(entries[0].target.spec).renew(&[&entries[0]], WINDOW)),
        Step::ReturnTicket(step) => Ok(return_ticket_call(step)),
        Step::Inspect(_) => return None,
    };
    Some(call.expect("a sample is offered"))
}

/// The script calls that the engine may send for a step, instead of its general script ([`call_of`]) or before it.
///
/// They belong to the cheap requests for an uncontended mutex:
///
/// - For an acquire, and for a release in the plain layout, a small script is tried first.
/// - In Redisson's layout, the release is an `HDEL`. If there are waiters after all, a script then serves them.
pub(crate) fn calls_around(step: &Step) -> Vec<(&'static Script, Cmd)> {
    let call = match step {
        Step::Release(step) if step.owner.is_detached() => None,
        Step::Acquire(step) if step.from.is_none() => {
            let with_all_keys = Acquire {
                ticket_role: TicketRole::Respects,
                ..step.clone()
            };
            calls_of(step.target.spec).acquire_uncontended(&with_all_keys, WINDOW)
        }
        Step::Release(step) if step.target.spec == &PLAIN_MUTEX => Some(plain_mutex::release_uncontended_call(step)),
        Step::Release(step) if step.target.spec == &MUTEX => Some(mutex::serve_waiters_call(step)),
        _ => None,
    };
    call.into_iter().collect()
}

/// All keys that are passed to the scripts of an object.
pub(crate) fn keys(target: &Arc<Target>) -> Vec<String> {
    let steps = steps(target, &owner(target.spec));
    let calls: Vec<_> = steps.iter().filter_map(call_of).collect();
    let keys = calls.iter().flat_map(|(_, command)| keys_of(command));
    keys.map(str::to_owned).collect()
}
