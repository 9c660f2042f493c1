//! The doctor's checks that etcd and ZooKeeper have in common.
//!
//! Both stores run on several servers, the *members*, which together are the *ensemble*. They work only while a
//! majority of the voting members is up. `etcd.rs` and `zookeeper.rs` ask one member about itself. From those facts,
//! this file checks how many more members may fail, whether all belong to one ensemble, and whether the connection is
//! secure.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, join3};
use tokio::time::timeout;

use super::SessionFacts;
use crate::backend::session::config::SessionConfig;
use crate::backend::session::store::SessionFuture;
use crate::doctor::report::Severity::{Note, Serious, Warning};
use crate::doctor::report::{Diagnosis, Findings, Guarantee, SettingsReport, counted, follow};
use crate::engine::{Cause, StepError};

/// What a member reports about itself and its ensemble. A fact is `None` if the member has not revealed it.
#[derive(Default)]
pub(super) struct MemberFacts {
    /// The program and its version.
    pub(super) version: String,
    /// The store's row in the guide's table of guarantees (`guide/failover.md`), such as `P9`.
    pub(super) guarantee_id: &'static str,
    pub(super) role: Option<MemberRole>,
    /// The number of members that count towards a majority.
    pub(super) voters: Option<usize>,
    pub(super) cluster_id: Option<u64>,
    /// The findings that are specific to the store.
    pub(super) findings: Findings,
}

impl MemberFacts {
    pub(super) fn new(program: &str, guarantee_id: &'static str) -> Self {
        Self {
            version: program.to_owned(),
            guarantee_id,
            ..Self::default()
        }
    }

    pub(super) const fn without_leader(mut self) -> Self {
        self.role = Some(MemberRole::Leaderless);
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberRole {
    Leader,
    Follower,
    /// The member runs, but reaches no majority.
    Leaderless,
    /// A member of ZooKeeper that serves clients, but does not vote.
    #[cfg_attr(
        not(feature = "zookeeper"),
        expect(dead_code, reason = "etcd's learners serve no client")
    )]
    Observer,
}

/// A member that the URL names, and the result of its survey.
struct SurveyedMember {
    address: String,
    facts: Result<MemberFacts, StepError>,
}

impl SurveyedMember {
    async fn ask(address: String, survey: SessionFuture<'_, MemberFacts>, limit: Duration) -> Self {
        let facts = match timeout(limit, survey).await {
            Ok(facts) => facts,
            Err(_) => Err(StepError::none(Cause::no_reply("reply", &address, limit))),
        };
        Self { address, facts }
    }

    /// The member's facts, if it is *serving*: it has replied, and has a leader.
    fn serving_facts(&self) -> Option<&MemberFacts> {
        self.facts
            .as_ref()
            .ok()
            .filter(|facts| facts.role != Some(MemberRole::Leaderless))
    }
}

/// The numbers that decide how many more members may fail.
#[derive(Clone, Copy)]
struct MemberCounts {
    /// The ensemble's voting members, whether or not the URL names them.
    voters: usize,
    /// The members that the URL names.
    listed: usize,
    /// The listed members that are serving.
    serving: usize,
}

/// Returns the diagnosis of the whole deployment, followed by one for each member in the URL.
///
/// `survey` queries one member, given its index in the URL. `admits_strangers` tries one without credentials.
/// They all run concurrently with `session`.
pub(super) async fn diagnose<'a>(
    config: &SessionConfig,
    survey: impl Fn(usize) -> SessionFuture<'a, MemberFacts>,
    admits_strangers: impl Fn(usize) -> BoxFuture<'a, bool>,
    session: SessionFuture<'a, SessionFacts>,
) -> Result<SettingsReport, StepError> {
    let limit = config.options.round_trip_timeout();
    let mut surveys = Vec::new();
    let mut strangers = Vec::new();
    for (index, address) in config.addresses().into_iter().enumerate() {
        surveys.push(SurveyedMember::ask(address, survey(index), limit));
        if !config.is_local() {
            strangers.push(timeout(limit, admits_strangers(index)));
        }
    }
    let (members, strangers, session) = join3(join_all(surveys), join_all(strangers), session).await;

    let session = match session {
        Err(error) if prevents_diagnosis(&error, &members) => return Err(error),
        session => session.ok(),
    };

    let mut diagnoses = vec![diagnose_ensemble(config, &members, session)];
    let is_open = strangers.contains(&Ok(true));
    diagnoses[0].add(check_security(config, is_open));
    diagnoses.extend(members.into_iter().map(diagnose_member));
    Ok(SettingsReport {
        diagnoses,
        allows_trials: true,
    })
}

/// Whether the failure to open a session makes the whole diagnosis fail.
fn prevents_diagnosis(session_error: &StepError, members: &[SurveyedMember]) -> bool {
    // If a member is serving, the trials will get the same error and report it.
    if members.iter().any(|member| member.serving_facts().is_some()) {
        return false;
    }

    // Nothing is left to report if the URL's only member has failed too, or after an error such as a wrong password.
    let only_member_has_failed = matches!(members, [only] if only.facts.is_err());
    only_member_has_failed || !session_error.is_transient()
}

/// `session` is `None` if no session could be opened.
fn diagnose_ensemble(config: &SessionConfig, members: &[SurveyedMember], session: Option<SessionFacts>) -> Diagnosis {
    let serving: Vec<_> = members.iter().filter_map(SurveyedMember::serving_facts).collect();
    let voters = serving.iter().filter_map(|facts| facts.voters).max();
    let summary = summary(voters, session.as_ref());

    let mut out = Findings::default();
    if let Some(session) = session {
        out = session.findings;
    } else if serving.is_empty() {
        out.add(Serious, "no-quorum", "no member serves requests")
            .why("No lock can be acquired or renewed until a majority of the members has elected a leader.")
            .remedy("See the findings for each member below.");
    }

    if let Some(voters) = voters {
        let counts = MemberCounts {
            voters,
            listed: members.len(),
            serving: serving.len(),
        };
        check_size(counts, &mut out);
    }
    check_one_ensemble(&serving, &mut out);

    let server = format!("ensemble of {}", config.addresses().join(", "));
    let guarantee = serving.first().map(|facts| guarantee(facts.guarantee_id, voters));
    Diagnosis::new(server, summary, guarantee, out)
}

/// What the ensemble's diagnosis shows in place of a version, such as `(3 voting members, session timeout 30s)`.
fn summary(voters: Option<usize>, session: Option<&SessionFacts>) -> String {
    let size = match voters {
        Some(count) => counted(count as u64, "voting member"),
        None => "unknown size".to_owned(),
    };
    match session {
        Some(session) => format!("({size}, session timeout {:?})", session.granted_timeout),
        None => format!("({size})"),
    }
}

/// Checks how many more members may fail.
fn check_size(counts: MemberCounts, out: &mut Findings) {
    let MemberCounts {
        voters,
        listed,
        serving,
    } = counts;
    let majority = voters / 2 + 1;
    let failed = listed - serving;
    let size = format!("the ensemble has {}", counted(voters as u64, "voting member"));

    if voters < 3 {
        out.add(Warning, "too-few-members", &size)
            .why("It survives no failure: while one member is down, no lock can be acquired or renewed.")
            .remedy(follow(
                "Replacing sentinels or members",
                "Run three or five members, on separate machines.",
            ));
    } else if voters <= majority + failed {
        let found = format!("{size}, with {failed} unavailable");
        out.add(Warning, "no-member-to-spare", &found)
            .why("If one more member fails, no lock can be acquired or renewed.")
            .remedy("See the findings for each member below.");
    }

    if listed < voters {
        let found = format!("{size}, but the URL names {listed}");
        out.add(Note, "members-not-listed", &found)
            .why("The others were not checked, and the client can move only to addresses that the URL leads to.")
            .remedy("Name every member in the URL, unless its host is a load balancer or resolves to all of them.");
    }
}

/// Checks that all members in the URL belong to one ensemble.
///
/// etcd reports a cluster id, which must be the same on all. Without such ids, a second leader reveals a second
/// ensemble.
fn check_one_ensemble(serving: &[&MemberFacts], out: &mut Findings) {
    let leaders = serving.iter().filter(|facts| facts.role == Some(MemberRole::Leader));
    let ids: Vec<_> = serving.iter().filter_map(|facts| facts.cluster_id).collect();
    let is_split = match ids.first() {
        Some(first) => ids.iter().any(|id| id != first),
        None => leaders.count() > 1,
    };

    if is_split {
        let found = "the members in the URL follow different leaders";
        out.add(Serious, "separate-ensembles", found)
            .why("Clients that connect to different members do not exclude each other.")
            .remedy("Name only the members of one ensemble, and each of them once.");
    }
}

fn check_security(config: &SessionConfig, is_open_to_strangers: bool) -> Findings {
    let mut out = Findings::default();
    if is_open_to_strangers {
        out.add(
            Warning,
            "no-password",
            "the locks are open to clients without a password",
        )
        .why("Any client that reaches the servers can acquire and release the same locks.")
        .remedy(follow(
            "Closing other stores to strangers",
            "The servers should demand a password.",
        ));
    }

    if !config.is_local() && config.options.tls.is_none() {
        out.add(Warning, "plain-text", "the connection is not encrypted")
            .why("An eavesdropper can read passwords, and use them to release locks.")
            .remedy("Enable TLS on the servers, and then use etcds:// or zookeepers://.");
    }
    out
}

/// ZooKeeper's row in the guide's table.
pub(super) const ZOOKEEPER_GUARANTEE: &str = "P10";

fn guarantee(id: &'static str, voters: Option<usize>) -> Guarantee {
    match voters {
        Some(1) => Guarantee {
            id,
            deployment: "a single member",
            promise: "a lock is exclusive until the guard's deadline, and tokens increase, even across a restart",
            breaks: "the loss of the member's data, or a restore from a backup",
        },
        _ => Guarantee {
            id,
            deployment: "several members, of which a majority agrees on each change",
            promise: "a lock is exclusive until the guard's deadline, and tokens increase, even if a minority is lost",
            breaks: if id == ZOOKEEPER_GUARANTEE {
                "a member that loses synced writes and still votes, a restore from a backup, or members whose \
                 maxSessionTimeout differs"
            } else {
                "a member that loses synced writes and still votes, or a restore from a backup"
            },
        },
    }
}

fn diagnose_member(SurveyedMember { address, facts }: SurveyedMember) -> Diagnosis {
    let mut facts = match facts {
        Ok(facts) => facts,
        Err(error) => {
            let error = error.into_nameless_error("connecting");
            return Diagnosis::failed(address, &error.to_string(), report_unavailable);
        }
    };

    let role = match facts.role {
        Some(MemberRole::Leader) => ", leader",
        Some(MemberRole::Follower) => ", follower",
        Some(MemberRole::Observer) => ", observer",
        Some(MemberRole::Leaderless) | None => "",
    };
    if facts.role == Some(MemberRole::Leaderless) {
        let out = &mut facts.findings;
        out.add(Warning, "no-leader", "the member runs, but reaches no majority")
            .why("It serves no requests until a majority of the members has elected a leader.")
            .remedy("Leave this member and its data alone. Start the other members, or repair the network to them.");
    }

    let guarantee = Guarantee {
        deployment: "a member of the ensemble",
        promise: "that of the ensemble",
        ..guarantee(facts.guarantee_id, facts.voters)
    };
    Diagnosis::new(address, facts.version + role, Some(guarantee), facts.findings)
}

fn report_unavailable(error: &str, out: &mut Findings) {
    out.add(Warning, "member-unavailable", error)
        .why("The member is down, refuses this client, or is cut off from it or from the leader.")
        .remedy("Start the member if it is down. If it runs, check the network and the cause above.");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_judged_by_how_many_more_members_may_fail() {
        for (voters, listed, serving, expected) in [
            (2, 2, 2, "too-few-members"),
            (3, 3, 3, ""),
            (3, 1, 1, "members-not-listed"),
            (4, 4, 3, "no-member-to-spare"),
            (5, 5, 4, ""),
            (5, 5, 3, "no-member-to-spare"),
        ] {
            let mut out = Findings::default();
            let counts = MemberCounts {
                voters,
                listed,
                serving,
            };
            check_size(counts, &mut out);
            let ids: String = out.0.iter().map(|finding| finding.id).collect();
            assert_eq!(ids, expected, "{serving} of {listed} of {voters}");
        }
    }
}
