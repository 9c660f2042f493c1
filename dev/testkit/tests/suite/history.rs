//! Histories are recorded, survive a kill, and are checked.

use std::assert_matches;
use std::io::Write;
use std::time::Duration;

use lockkeeper_testkit::history::checker::Fault;
use lockkeeper_testkit::history::{Ending, Entry, Grant, History, Recorder, Sharing};
use lockkeeper_testkit::lanes;
use lockkeeper_testkit::{Process, boot_time_ns};

const SOON: Duration = Duration::from_secs(10);
const HOUR_NS: u64 = 3_600_000_000_000;

/// An exclusive hold of `job` by `process`, active from `from` to just before `until`. Its entry's number is `from`.
fn hold(process: &str, from: u64, until: u64, token: u64) -> Entry {
    let grant = Grant {
        owner: format!("{process}:{from}"),
        token: Some(token),
        returned: from,
        deadline: Some(until),
        release_called: None,
        lost: None,
        process_ended: None,
    };
    Entry {
        process: process.to_owned(),
        number: from,
        object: "job".to_owned(),
        sharing: Sharing::Exclusive,
        called: from.saturating_sub(5),
        ending: Some(Ending::Granted(grant)),
    }
}

fn shared(mut entry: Entry) -> Entry {
    entry.sharing = Sharing::Shared;
    entry
}

fn history_of(entries: impl IntoIterator<Item = Entry>) -> History {
    History::from_entries(entries)
}

#[test]
fn a_recorded_history_is_read_back_as_it_was() {
    let folder = tempfile::tempdir().unwrap();
    let files = [folder.path().join("a"), folder.path().join("b")];
    let start = boot_time_ns();

    // Entry 0 is a hold that is renewed and released.
    let first = Recorder::open(&files[0], "a").unwrap();
    let held = first
        .call("job", Sharing::Exclusive)
        .granted("a:1", Some(u64::MAX), Some(start + HOUR_NS));
    held.renewed(start + 2 * HOUR_NS);
    held.release_called();

    // Entries 1 to 4 are refused, dropped, still waiting, and granted but then lost.
    let second = Recorder::open(&files[1], "b").unwrap();
    second.call("job", Sharing::Shared).refused("busy");
    drop(second.call("job", Sharing::Shared));
    let waiting = second.call("job", Sharing::Shared);
    let lost = second.call("other", Sharing::Shared).granted("b:1", None, None);
    lost.lost();

    let history = History::read(&files).unwrap();
    let entries = history.entries();
    assert_eq!(entries.len(), 5);

    let grant = entries[0].grant().unwrap();
    assert_eq!(grant.owner.as_str(), "a:1");
    assert_eq!(grant.token, Some(u64::MAX));
    assert_eq!(grant.deadline, Some(start + 2 * HOUR_NS));
    assert_eq!(
        entries[0].active(),
        Some((grant.returned, grant.release_called.unwrap()))
    );
    assert!(start <= entries[0].called);
    assert!(entries[0].called <= grant.returned);

    assert_eq!(entries[1].ending, Some(Ending::Refused("busy".to_owned())));
    assert_eq!(entries[2].ending, Some(Ending::Dropped));
    assert_eq!(entries[3].ending, None);

    let (_, active_until) = entries[4].active().unwrap();
    assert_eq!(active_until, entries[4].grant().unwrap().lost.unwrap());

    // The only fault is the attempt that still waits, which is the third of its process.
    assert_matches!(history.faults().as_slice(), [Fault::StillWaiting(entry)] if entry.number == 3);
    waiting.refused("timed out");
    History::read(&files).unwrap().assert_sound();
}

#[test]
fn impossible_events_are_rejected_and_a_truncated_line_is_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a");
    let recorder = Recorder::open(&file, "a").unwrap();

    // The call and its refusal are the file's first two lines.
    recorder.call("job", Sharing::Exclusive).refused("busy");

    let append = |text: &str| {
        let mut file = std::fs::OpenOptions::new().append(true).open(&file).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    };

    // A last line without its end is skipped.
    append(r#"{"process":"a","number":2,"at":1,"ev"#);
    assert_eq!(History::read([&file]).unwrap().entries().len(), 1);

    // The same text as a whole line is an error.
    append("\n");
    let error = History::read([&file]).unwrap_err();
    assert!(error.to_string().contains("line 3"));

    // Two processes with the same name each record an attempt number 1.
    let twice = folder.path().join("twice");
    for _ in 0..2 {
        let recorder = Recorder::open(&twice, "same").unwrap();
        recorder.call("job", Sharing::Exclusive).refused("busy");
    }
    let error = History::read([&twice]).unwrap_err();
    assert!(error.to_string().contains("begun before"));
}

/// Not a test of its own: the process that the next test kills.
#[test(worker)]
fn worker_that_records() {
    let file = std::env::var_os("HISTORY_FILE").expect("the file is named");
    let recorder = Recorder::open(file, "victim").unwrap();
    let _held = recorder
        .call("job", Sharing::Exclusive)
        .granted("victim:1", Some(1), Some(boot_time_ns() + HOUR_NS));
    let _waiting = recorder.call("other", Sharing::Exclusive);
    println!("\nrecorded");
    loop {
        std::thread::park();
    }
}

#[test]
async fn a_history_survives_the_kill_of_its_process() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("victim");

    let mut command = lanes::worker("history::worker_that_records");
    command.env("HISTORY_FILE", &file);
    let mut worker = Process::from_command(command).unwrap();

    worker.line_starting_with("recorded", SOON).await.unwrap();
    worker.kill().unwrap();
    let ended = boot_time_ns();

    // Until the history knows of the process's end, its hold is active and its other attempt waits.
    let mut history = History::read([&file]).unwrap();
    assert_eq!(history.grants(), 1);
    assert!(history.entries()[0].active().unwrap().1 > ended);
    assert_eq!(history.endless_waits().len(), 1);

    history.process_ended("victim", ended);
    assert_eq!(history.entries()[0].active().unwrap().1, ended);
    assert_eq!(history.entries()[1].ending, Some(Ending::ProcessEnded));
    history.assert_sound();
}

#[test]
fn a_hold_counts_until_the_earliest_of_its_ends() {
    // The active interval of a hold from 100 to a deadline of 200, after a change to its grant.
    let active_after = |change: fn(&mut Grant)| {
        let mut entry = hold("a", 100, 200, 1);
        let Some(Ending::Granted(grant)) = &mut entry.ending else {
            unreachable!()
        };
        change(grant);
        entry.active()
    };

    assert_eq!(active_after(|_| {}), Some((100, 200)));
    assert_eq!(active_after(|grant| grant.release_called = Some(150)), Some((100, 150)));
    assert_eq!(active_after(|grant| grant.release_called = Some(250)), Some((100, 200)));
    assert_eq!(active_after(|grant| grant.lost = Some(120)), Some((100, 120)));
    assert_eq!(active_after(|grant| grant.process_ended = Some(110)), Some((100, 110)));
    assert_eq!(active_after(|grant| grant.deadline = None), Some((100, u64::MAX)));
    assert_eq!(active_after(|grant| grant.deadline = Some(100)), None);
}

#[test]
fn turns_without_overlap_and_with_rising_tokens_are_sound() {
    // Holds may touch. The two readers may overlap, and have their tokens in any order.
    let history = history_of([
        hold("a", 100, 200, 1),
        hold("b", 200, 300, 2),
        shared(hold("c", 300, 400, 5)),
        shared(hold("d", 310, 500, 4)),
        hold("e", 500, 600, 6),
    ]);

    assert_eq!(history.faults(), []);
    history.assert_sound();
}

#[test]
fn two_holders_at_once_are_found_also_far_apart_and_across_kinds() {
    let overlap = history_of([hold("a", 100, 200, 1), hold("b", 199, 300, 2)]).faults();
    assert_matches!(overlap.as_slice(), [Fault::Overlap(pair)] if pair.0.process == "a" && pair.1.process == "b");

    // A writer overlaps a reader, long after the first hold has ended.
    let far = history_of([
        hold("a", 100, 900, 1),
        shared(hold("b", 950, 960, 3)),
        hold("c", 955, 970, 4),
    ])
    .overlaps();
    assert_matches!(far.as_slice(), [Fault::Overlap(pair)] if pair.1.process == "c");

    // Both readers overlap the writer. That they overlap each other is no fault.
    let reader = history_of([
        hold("a", 100, 900, 1),
        shared(hold("b", 200, 300, 2)),
        shared(hold("c", 250, 300, 3)),
    ]);
    assert_eq!(reader.overlaps().len(), 2);

    // Holds of different objects do not conflict.
    let mut elsewhere = hold("b", 150, 300, 2);
    elsewhere.object = "another".to_owned();
    assert_eq!(history_of([hold("a", 100, 200, 1), elsewhere]).faults(), []);
}

#[test]
fn more_holds_than_permits_are_found() {
    // `b` ends as `c` begins, so three holds are active only from 199 on: `a`, `c` and `d`.
    let three = history_of([
        shared(hold("a", 100, 200, 1)),
        shared(hold("b", 110, 150, 2)),
        shared(hold("c", 150, 300, 3)),
        shared(hold("d", 199, 300, 4)),
    ]);

    assert_eq!(three.more_than(3, "job"), []);
    let found = three.more_than(2, "job");
    assert_matches!(found.as_slice(), [Fault::TooMany { entry, holds: 3 }] if entry.process == "d");
    assert_eq!(three.more_than(1, "unheard of"), []);
}

#[test]
fn repeated_and_falling_tokens_are_found() {
    // The hold of `b` was never active, but its token counts anyway.
    let repeated = history_of([hold("a", 100, 200, 7), hold("b", 300, 300, 7)]).faults();
    assert_matches!(repeated.as_slice(), [Fault::TokenRepeated(_)], "{repeated:?}");

    let falling = history_of([hold("a", 100, 200, 9), hold("b", 200, 300, 5), hold("c", 300, 400, 10)]).faults();
    assert_matches!(falling.as_slice(), [Fault::TokenNotRisen(pair)] if pair.0.process == "a", "{falling:?}");

    // The fault names the earlier hold with the highest token.
    let far = history_of([hold("a", 100, 200, 9), hold("b", 200, 300, 10), hold("c", 300, 400, 8)]).falling_tokens();
    assert_matches!(far.as_slice(), [Fault::TokenNotRisen(pair)] if pair.0.process == "b" && pair.1.process == "c");
}

#[test]
fn tokens_of_readers_need_not_rise_while_their_calls_overlap() {
    // `b` has the lower token. It was requested before `a` ended at 200, so it may have been granted first.
    let mut late = shared(hold("b", 300, 400, 1));
    late.called = 150;
    assert_eq!(history_of([shared(hold("a", 100, 200, 2)), late.clone()]).faults(), []);

    // Requested only at the end of `a`, it needs a higher token.
    late.called = 200;
    assert_eq!(
        history_of([shared(hold("a", 100, 200, 2)), late])
            .falling_tokens()
            .len(),
        1
    );
}

#[test]
fn a_fault_has_a_readable_description() {
    let message = lanes::panic_of(|| history_of([hold("a", 100, 200, 1), hold("b", 150, 300, 2)]).assert_sound());
    assert!(
        message.contains("1 faults among 2 grants:\n  two holds at once: a#100 on job as a:100 with token 1"),
        "{message}"
    );
}

#[test]
fn an_empty_history_proves_nothing() {
    let message = lanes::panic_of(|| History::default().assert_sound());
    assert!(message.contains("proves nothing"), "{message}");
}
