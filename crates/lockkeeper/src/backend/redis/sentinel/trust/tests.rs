//! Tries every short order of replies and new connections, and a few long ones.

use super::*;
use crate::engine::StepError;
use SentinelQuorum::{Missing, Reached, Unknown};

const SECOND: Duration = Duration::from_secs(1);

/// The master of each epoch has that number as its port.
fn reply(epoch: u16, quorum: SentinelQuorum) -> SentinelReply {
    SentinelReply {
        master: Ok(Some((String::new(), epoch))),
        epoch: Some(epoch.into()),
        quorum,
        replicas: Ok(0),
    }
}

/// The rule and its clock.
#[derive(Clone)]
struct Client {
    trust: Trust,
    now: Instant,
}

impl Client {
    /// A client that believes in the master of this epoch, and has just opened another connection.
    fn believing(epoch: u16) -> Self {
        let mut client = Self {
            trust: Trust::default(),
            now: Instant::now(),
        };
        assert!(client.ask(&reply(epoch, Reached)).is_believed);
        client.trust.note_new_connection(Duration::ZERO);
        client
    }

    /// Asks after a `pause`, and gets the reply after a `latency`.
    fn exchange(&mut self, pause: Duration, latency: Duration, reply: &SentinelReply) -> Judgement {
        let asked = self.now + pause;
        let received = asked + latency;
        self.now = received;
        self.trust.judge(reply, Exchange { asked, received })
    }

    /// Asks a quick sentinel at the usual time.
    fn ask(&mut self, reply: &SentinelReply) -> Judgement {
        self.exchange(SECOND, Duration::ZERO, reply)
    }

    /// Opens a connection that always gives this reply, and returns after how many seconds the client leaves it.
    fn stay(&mut self, reply: &SentinelReply, delay_seconds: u32) -> u32 {
        self.trust.note_new_connection(SECOND * delay_seconds);
        let stay = (0..100).find(|_| self.ask(reply).should_leave);
        stay.expect("the client leaves")
    }
}

/// What an observer knows of the events so far. It counts the regular questions, which are a second apart.
#[derive(Clone, Copy)]
struct Observed {
    epoch: u16,
    /// The latest quorum on this connection, and for how many seconds it has been so.
    unchanged: Option<(SentinelQuorum, u32)>,
    /// The seconds without a quorum, and one for each connection that had none, since the last reply with one.
    most_without_quorum: u32,
}

impl Observed {
    fn check(&mut self, epoch: u16, quorum: SentinelQuorum, pause: u32, judgement: Judgement) {
        let (seconds, step) = match self.unchanged {
            Some((before, seconds)) if before == quorum => (seconds + pause, pause),
            _ => (0, 1),
        };
        self.unchanged = Some((quorum, seconds));
        self.most_without_quorum = if quorum == Missing {
            self.most_without_quorum + step
        } else {
            0
        };

        let has_lasting_quorum = quorum == Reached && seconds >= 3;
        assert_eq!(judgement.is_believed, epoch >= self.epoch || has_lasting_quorum);
        if judgement.is_believed {
            self.epoch = epoch;
        }

        let may_leave = quorum == Missing && (!judgement.is_believed || self.most_without_quorum > 3);
        let must_leave =
            quorum == Missing && (seconds >= 3 || (!judgement.is_believed && self.most_without_quorum <= 3));
        assert!(may_leave || !judgement.should_leave, "it leaves too early");
        assert!(!must_leave || judgement.should_leave, "it stays too long");
    }
}

fn explore(client: &Client, observed: Observed, events: u32) {
    let Some(events) = events.checked_sub(1) else { return };

    if observed.unchanged.is_some() {
        let mut reconnected = client.clone();
        reconnected.now += SECOND * 60;
        reconnected.trust.note_new_connection(Duration::ZERO);
        let unchanged = None;
        explore(&reconnected, Observed { unchanged, ..observed }, events);
    }

    for epoch in 0..3 {
        for (quorum, pause) in [(Reached, 0), (Reached, 1), (Missing, 0), (Missing, 1)] {
            let mut client = client.clone();
            let mut observed = observed;
            let judgement = client.exchange(SECOND * pause, Duration::ZERO, &reply(epoch, quorum));
            observed.check(epoch, quorum, pause, judgement);
            explore(&client, observed, events);
        }
    }
}

#[test]
fn every_short_order_of_events_keeps_the_rules() {
    let observed = Observed {
        epoch: 1,
        unchanged: None,
        most_without_quorum: 0,
    };
    explore(&Client::believing(1), observed, 5);
}

#[test]
fn a_burst_of_replies_makes_nothing_lasting() {
    for quorum in [Reached, Missing] {
        let mut client = Client::believing(1);
        let epoch = u16::from(quorum == Missing);

        for _ in 0..1_000 {
            let judgement = client.exchange(Duration::ZERO, SECOND / 1_000, &reply(epoch, quorum));
            assert_eq!(judgement.is_believed, epoch == 1);
            assert!(!judgement.should_leave);
        }
    }
}

#[test]
fn one_late_reply_makes_nothing_lasting() {
    let stale = reply(0, Reached);
    for late in 0..3 {
        let mut client = Client::believing(1);

        // The question after a late reply is overdue, so it follows at once.
        for question in 0..3 {
            let pause = if question == late + 1 { Duration::ZERO } else { SECOND };
            let latency = if question == late { SECOND * 5 } else { Duration::ZERO };
            assert!(!client.exchange(pause, latency, &stale).is_believed);
        }
    }
}

#[test]
fn a_sentinel_that_freezes_before_it_could_get_any_news_is_not_believed() {
    let stale = reply(0, Reached);
    let mut client = Client::believing(1);
    client.ask(&stale);
    client.ask(&stale);

    client.exchange(SECOND * 9 / 10, SECOND * 5, &stale);

    assert!(!client.exchange(Duration::ZERO, Duration::ZERO, &stale).is_believed);
}

#[test]
fn a_slow_sentinel_can_have_a_lasting_quorum() {
    let recreated = reply(0, Reached);
    let mut client = Client::believing(1);

    let judgements = [(); 5].map(|()| client.exchange(Duration::ZERO, SECOND * 2, &recreated));

    assert_eq!(
        judgements.map(|one| one.is_believed),
        [false, false, false, false, true]
    );
}

#[test]
fn a_sentinel_that_refuses_the_checks_is_believed_after_three_seconds() {
    let mut client = Client::believing(1);
    let unchecked = SentinelReply {
        epoch: None,
        ..reply(2, Unknown)
    };

    let judgements = [(); 4].map(|()| client.ask(&unchecked));

    assert_eq!(judgements.map(|one| one.is_believed), [false, false, false, true]);
    assert_eq!(judgements.map(|one| one.should_leave), [false; 4]);
}

#[test]
fn a_sentinel_that_names_no_master_is_left_and_changes_nothing() {
    for master in [Ok(None), Err(StepError::not_sent("refused"))] {
        let mut client = Client::believing(1);
        let retired = SentinelReply {
            master,
            ..reply(2, Reached)
        };

        assert_eq!(client.stay(&retired, 3), 0);
        assert!(!client.ask(&reply(0, Reached)).is_believed);
    }
}

#[test]
fn the_stays_without_a_quorum_grow_to_a_minute() {
    let mut client = Client::believing(1);

    let stays = [(); 14].map(|()| client.stay(&reply(1, Missing), 0));

    assert_eq!(stays, [3, 1, 1, 2, 3, 4, 6, 9, 14, 21, 31, 47, 60, 60]);
}

#[test]
fn the_random_delay_lengthens_each_stay() {
    let mut client = Client::believing(1);

    let stays = [(); 3].map(|()| client.stay(&reply(1, Missing), 3));

    assert_eq!(stays, [6, 7, 10]);
}

#[test]
fn a_disbelieved_sentinel_is_left_without_the_delay_but_the_stays_still_grow() {
    let mut client = Client::believing(1);

    let stays = [(); 8].map(|()| client.stay(&reply(0, Missing), 3));

    assert_eq!(stays, [0, 0, 0, 1, 1, 2, 3, 4]);
}
