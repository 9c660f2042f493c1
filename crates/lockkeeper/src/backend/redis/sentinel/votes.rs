//! Counts the votes of the sentinels. It does no I/O, and reads no clock.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::backend::redis::config::SentinelConfig;
use crate::backend::redis::confirmation::Question;
use crate::backend::redis::reply::HostAndPort;
use crate::engine::{Cause, StepError};

/// The result of the latest question to one address.
pub(super) enum Vote {
    /// The sentinel names this master. The vote counts `until` its next reply is overdue.
    For {
        master: HostAndPort,
        /// How many replicas the sentinel knows, or its refusal to say.
        replicas: Result<u32, Question>,
        until: Instant,
    },
    /// The sentinel knows no master of this name.
    UnknownName,
    Failed(StepError),
}

impl Vote {
    const fn replicas(&self) -> Option<&Result<u32, Question>> {
        match self {
            Self::For { replicas, .. } => Some(replicas),
            _ => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum VoteCount<'a> {
    Majority(&'a HostAndPort),
    /// The sentinels that have no vote could still make a majority.
    Open,
    NoMajority,
}

/// The latest vote of each address in the URL.
pub(super) struct Votes {
    by_member: BTreeMap<usize, Vote>,
    members: usize,
    majority: usize,
    /// The most replicas that a sentinel knows. It falls only while a majority replies.
    known_replicas: u32,
}

impl Votes {
    pub(super) fn new(group: &SentinelConfig) -> Self {
        Self {
            by_member: BTreeMap::new(),
            members: group.hosts.len(),
            majority: group.majority(),
            known_replicas: 0,
        }
    }

    pub(super) fn replace(&mut self, member: usize, vote: Vote, now: Instant) {
        self.by_member.insert(member, vote);

        let counts = self
            .valid(now)
            .filter_map(|vote| vote.replicas()?.as_ref().ok().copied());
        let mut counts: Vec<_> = counts.collect();
        if counts.len() < self.majority {
            counts.push(self.known_replicas);
        }
        self.known_replicas = counts.into_iter().max().unwrap_or(0);
    }

    /// How many replicas the sentinels know. Fails if a majority refuses to say.
    pub(super) fn known_replicas(&self) -> Result<u32, Question> {
        let mut refusals = self
            .by_member
            .values()
            .filter_map(|vote| vote.replicas()?.as_ref().err());
        refusals
            .nth(self.majority - 1)
            .copied()
            .map_or(Ok(self.known_replicas), Err)
    }

    /// Lets the count wait again for the sentinels that have named no master.
    pub(super) fn forget_failures(&mut self) {
        self.by_member.retain(|_, vote| matches!(vote, Vote::For { .. }));
    }

    pub(super) fn count(&self, now: Instant) -> VoteCount<'_> {
        let leader = self.by_master(now).into_iter().max_by_key(|(_, votes)| *votes);
        let most_votes = leader.map_or(0, |(_, votes)| votes);

        match leader {
            Some((master, _)) if most_votes >= self.majority => VoteCount::Majority(master),
            _ if most_votes + self.awaited(now) >= self.majority => VoteCount::Open,
            _ => VoteCount::NoMajority,
        }
    }

    /// Explains why no master of this `deployment` has a majority.
    pub(super) fn error(&self, deployment: &str, now: Instant) -> StepError {
        let mut unknown_names = 0;
        let mut failures = Vec::new();
        for vote in self.by_member.values() {
            match vote {
                Vote::For { .. } => {}
                Vote::UnknownName => unknown_names += 1,
                Vote::Failed(error) => failures.push(error),
            }
        }

        // If a majority has replied with an error, for example for a wrong password, return that error. The error below
        // would report an unreachable server, which callers retry, although a retry would not help.
        let mut refusals = failures
            .iter()
            .filter(|error| matches!(error.cause, Cause::Refused(..)));
        if let Some(&refusal) = refusals.nth(self.majority - 1) {
            return refusal.clone();
        }

        let reason = failures.iter().find_map(|error| match &error.cause {
            Cause::Unreachable(reason) => Some(format!(" ({reason})")),
            _ => None,
        });
        let reports = self.by_master(now).into_iter();
        let reports = reports.map(|((host, port), votes)| (votes, format!("report {host}:{port}")));
        let others = [
            (unknown_names, "know no master of this name".to_owned()),
            (failures.len(), format!("are unavailable{}", reason.unwrap_or_default())),
            (self.awaited(now), "have not replied yet".to_owned()),
        ];
        let details: Vec<_> = reports
            .chain(others)
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} {what}"))
            .collect();

        let all = self.members;
        let details = details.join(", ");
        StepError::not_sent(format!(
            "{deployment}: a majority of the sentinels must report the same address, but of {all}, {details}"
        ))
    }

    fn valid(&self, now: Instant) -> impl Iterator<Item = &Vote> {
        let has_expired = move |vote: &Vote| matches!(vote, Vote::For { until, .. } if *until <= now);
        self.by_member.values().filter(move |vote| !has_expired(vote))
    }

    /// How many sentinels have no valid vote.
    fn awaited(&self, now: Instant) -> usize {
        self.members - self.valid(now).count()
    }

    /// The number of valid votes for each master.
    fn by_master(&self, now: Instant) -> BTreeMap<&HostAndPort, usize> {
        let mut counts = BTreeMap::new();
        for vote in self.valid(now) {
            if let Vote::For { master, .. } = vote {
                *counts.entry(master).or_default() += 1;
            }
        }
        counts
    }
}
