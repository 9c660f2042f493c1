//! Compares the simulation's model of a store with the real etcd, ZooKeeper and PostgreSQL, through the trait
//! `Session`.
//!
//! The three stores and their three models must all keep the [`promises`] of the trait. Where the trait leaves a
//! choice, a [`walk`] of random calls checks that each flavour of the model chooses as its store does.

mod promises;
mod subject;
mod walk;

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use lockkeeper_testkit::{first_seed, run_length, wait_until};

use self::subject::Subject;
use self::subject::Where::{self, Model, Real};
use crate::backend::session::mark::mark_in;
use crate::backend::session::snapshot::Role;
use crate::simulation::Flavour::{self, Etcd, Postgres, ZooKeeper};
use crate::simulation::SessionDefect;

#[test(
    model = [Model(Etcd), Model(ZooKeeper), Model(Postgres)],
    wire = [Real(Etcd), Real(ZooKeeper), Real(Postgres)]
)]
async fn a_store_keeps_its_promises(place: Where) {
    promises::check_all(&Subject::start(place).await).await;
}

/// A crash of PostgreSQL can bring the entry back ahead of the next holder, so its owner must not take it back.
#[test(model = [Model(Postgres)], stores = [Real(Postgres)])]
async fn a_session_disowns_an_entry_that_it_has_removed(place: Where) {
    let subject = Subject::start(place).await;
    let session = subject.open().await;
    let entry = promises::add(&*session, &promises::name("left"), "a", Role::Mutex).await;
    assert!(session.has_added(&entry));
    assert_eq!(promises::remove(&*session, &entry).await, 1);
    assert!(!session.has_added(&entry), "two holders after a crash");
}

/// The server frees the session's locks before the reply arrives.
#[test(stores)]
async fn a_session_on_postgres_is_gone_as_soon_as_it_begins_to_close() {
    let subject = Subject::start(Real(Postgres)).await;
    let session = subject.open().await;

    drop(session.close().now_or_never());

    assert!(session.proof().is_gone());
}

#[test(timed = [Real(Etcd), Real(ZooKeeper), Real(Postgres)])]
async fn a_mark_expires_by_the_clock_of_the_servers(place: Where) {
    let subject = Subject::start(place).await;
    let session = subject.open().await;
    let name = promises::name("mark");
    let ttl = Duration::from_secs(2);

    let began = Instant::now();
    session.add_mark(&name, 7, ttl).await.unwrap();
    let has_expired = async || mark_in(&session.read(&name).await.unwrap()).is_none();
    wait_until("the expiry", ttl * 10, has_expired).await;
    assert!(began.elapsed() >= ttl, "{:?}", began.elapsed());
}

#[test(wire = [Etcd, ZooKeeper, Postgres])]
async fn a_store_answers_like_its_model(flavour: Flavour) {
    compare(flavour, walk::SEED).await;
}

/// `LOCKKEEPER_WALKS` sets the number of seeds.
#[test(long = [Etcd, ZooKeeper, Postgres])]
async fn a_store_answers_like_its_model_with_new_seeds(flavour: Flavour) {
    let first = first_seed();
    for number in 0..run_length("LOCKKEEPER_WALKS", 5) {
        compare(flavour, first.wrapping_add(number)).await;
    }
}

/// An inspection may report the time left for only the first `MAX_TIMED_ENTRIES` (16) entries, so this queue has more.
#[test(stores = [Etcd, ZooKeeper, Postgres])]
async fn a_store_inspects_a_long_queue_like_its_model(flavour: Flavour) {
    let mut answers = Vec::new();
    for place in [Real(flavour), Model(flavour)] {
        let subject = Subject::start(place).await;
        let session = subject.open().await;
        let name = promises::name("long");
        for number in 0..20 {
            promises::add(&*session, &name, &format!("o{number}"), Role::Mutex).await;
        }

        let entries = subject.open().await.inspect(&name).await.unwrap().entries;
        answers.push(
            entries
                .iter()
                .map(|entry| entry.time_left.is_some())
                .collect::<Vec<_>>(),
        );
    }

    assert_eq!(answers[0], answers[1]);
}

async fn compare(flavour: Flavour, seed: u64) {
    let real = answers(Real(flavour), seed).await;
    let model = answers(Model(flavour), seed).await;
    if let Some(step) = (0..real.len()).find(|&step| real[step] != model[step]) {
        let before = real[step.saturating_sub(5)..step].join("\n");
        let real = &real[step];
        let model = &model[step];
        panic!("LOCKKEEPER_SEED={seed}, after\n{before}\nstore: {real}\nmodel: {model}");
    }
}

async fn answers(place: Where, seed: u64) -> Vec<String> {
    let subject = Subject::start(place).await;
    if let Some(model) = subject.model() {
        model.steady();
    }
    walk::run(&subject, seed).await
}

/// Each model's walk is repeatable, and differs from the others. So comparing a store with the wrong model would fail.
#[test(paused)]
async fn the_walk_tells_the_flavours_apart() {
    let mut walks = BTreeSet::new();
    for flavour in Flavour::ALL {
        let walk = answers(Model(flavour), walk::SEED).await;
        assert_eq!(walk, answers(Model(flavour), walk::SEED).await);
        assert!(walks.insert(walk), "{flavour:?} answers like another flavour");
    }
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_planted_defect_breaks_its_promise(flavour: Flavour) {
    for (defect, promise) in [
        (SessionDefect::SettleDoesNothing, "a commit took effect after settle"),
        (SessionDefect::ProofCountsFromTheReply, "the proof counts from a reply"),
        (
            SessionDefect::EntriesOutliveTheirSession,
            "an entry outlived its session",
        ),
        (SessionDefect::TokensFall, "a token fell"),
    ] {
        let subject = Subject::start(Model(flavour)).await;
        subject.model().unwrap().plant(defect);

        let checked = AssertUnwindSafe(promises::check_all(&subject)).catch_unwind().await;
        let panic = checked.expect_err(promise);
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains(promise), "{defect:?}: {message}");
    }
}
