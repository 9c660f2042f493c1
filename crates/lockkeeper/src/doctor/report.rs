//! The public types of the doctor's results, and the list in which the checks collect their findings.
//!
//! A check reports a problem with `out.add(severity, id, found).why(..).remedy(..)`, where `out` is a [`Findings`].

use std::cmp::Reverse;
use std::fmt;

/// The diagnosis of one server, or of a deployment with several servers as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The server's address, or a description of the whole deployment. It has no credentials.
    pub server: String,
    /// A text for people, such as the program and version that the server reports.
    pub version: String,
    /// The best guarantee that the deployment provides, or `None` if it could not be determined.
    pub guarantee: Option<Guarantee>,
    /// The problems and observations, most severe first.
    pub findings: Vec<Finding>,
    /// What was tried on the deployment. Only the first diagnosis, which covers the whole deployment, has trials.
    pub trials: Vec<Trial>,
    /// The rules for `ACL SETUSER` that allow every object under the URL's `prefix`, and no other names.
    ///
    /// They leave out the commands [for operators and optimistic updates](crate::guide::security#acl-permissions). On
    /// Redis 6.0, they cannot restrict [channels](crate::guide::security#key-and-channel-patterns). Only the first
    /// diagnosis of a Redis deployment with a prefix has them.
    ///
    /// Before Redis 7, only a server with an ACL file can [save them](crate::guide::maintenance).
    pub acl_rule: Option<String>,
}

impl Diagnosis {
    pub(crate) fn new(server: String, version: String, guarantee: Option<Guarantee>, findings: Findings) -> Self {
        Self {
            server,
            version,
            guarantee,
            findings: findings.0,
            trials: Vec::new(),
            acl_rule: None,
        }
    }

    /// The diagnosis of a server that could not be queried. `explain` adds the finding for `error`.
    pub(crate) fn failed(server: String, error: &str, explain: fn(&str, &mut Findings)) -> Self {
        let mut out = Findings::default();
        explain(error, &mut out);
        Self::new(server, "unknown".to_owned(), None, out)
    }

    pub(super) fn add(&mut self, findings: Findings) {
        self.findings.extend(findings.0);
        self.findings.sort_by_key(|finding| Reverse(finding.severity));
    }

    /// Returns the highest severity among the findings.
    #[must_use]
    pub fn worst(&self) -> Option<Severity> {
        self.findings.iter().map(|finding| finding.severity).max()
    }
}

/// The result of checking the settings, before any trial.
pub(super) struct SettingsReport {
    pub(super) diagnoses: Vec<Diagnosis>,
    /// On PostgreSQL, the trials may not run if the schema is not ready for use.
    pub(super) allows_trials: bool,
}

/// The result of testing one object or mechanism on a deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trial {
    /// What was tried, such as `mutex` or `signal`.
    pub what: &'static str,
    /// Whether it works.
    pub verdict: Verdict,
    /// What was observed, or the cause of the failure.
    pub detail: String,
}

/// Whether the subject of a [`Trial`] works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// It works.
    Works,
    /// It works, but no signal wakes the waiters. They find a free lock only when their timers fire.
    Slow,
    /// This user lacks a required permission.
    Forbidden,
    /// It does not work.
    Fails,
}

impl Verdict {
    /// Returns `works`, `slow`, `forbidden` or `fails`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::Slow => "slow",
            Self::Forbidden => "forbidden",
            Self::Fails => "fails",
        }
    }
}

/// What a kind of deployment guarantees: one row of the [guide's table](crate::guide::failover).
///
/// Every guarantee assumes that clocks run at the same rate and do not jump, and that the holder stops by its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Guarantee {
    /// The identifier of the row in the guide, such as `P1`.
    pub id: &'static str,
    /// The kind of deployment.
    pub deployment: &'static str,
    /// What the deployment guarantees.
    pub promise: &'static str,
    /// The events that break the guarantee.
    pub breaks: &'static str,
}

/// How much a [`Finding`] matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// For information only.
    Note,
    /// The guarantee is weakened, or there is another risk, such as a vulnerability or a missing permission.
    Warning,
    /// Locks can be lost or granted twice, or are unavailable.
    Serious,
}

impl Severity {
    /// Returns `note`, `warning` or `serious`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Serious => "serious",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One problem or observation in a [`Diagnosis`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// A stable identifier, such as `no-persistence`.
    pub id: &'static str,
    /// How much the finding matters.
    pub severity: Severity,
    /// What was observed.
    pub found: String,
    /// The consequence for locks.
    pub why: String,
    /// What to do about it.
    pub remedy: String,
}

/// Findings, most severe first. Those of equal severity stay in the order in which they were added.
#[derive(Default)]
pub(crate) struct Findings(pub(crate) Vec<Finding>);

impl Findings {
    /// Adds a finding. `found` says what was observed. The caller completes the finding through the returned draft.
    pub(crate) fn add(&mut self, severity: Severity, id: &'static str, found: &str) -> FindingDraft<'_> {
        let index = self.0.partition_point(|other| other.severity >= severity);
        let finding = Finding {
            id,
            severity,
            found: found.to_owned(),
            why: String::new(),
            remedy: String::new(),
        };
        self.0.insert(index, finding);
        FindingDraft(&mut self.0[index])
    }
}

/// A finding that still lacks its explanation.
#[must_use = "a finding needs a consequence and a remedy"]
pub(crate) struct FindingDraft<'a>(&'a mut Finding);

impl FindingDraft<'_> {
    pub(crate) fn why(self, why: impl Into<String>) -> Self {
        self.0.why = why.into();
        self
    }

    pub(crate) fn remedy(self, remedy: impl Into<String>) {
        self.0.remedy = remedy.into();
    }
}

/// The remedy that takes several steps, which only the guide has. `goal` says what they reach.
pub(crate) fn follow(procedure: &str, goal: &str) -> String {
    format!("{goal} Follow \"{procedure}\" in the guide's Maintenance chapter.")
}

/// Reports that the tokens from `source`, a key or a table, are ahead of the server's clock.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) fn report_tokens_ahead(source: &str, lead: std::time::Duration, out: &mut Findings) {
    let seconds = lead.as_secs();
    let found = format!("the fencing tokens from {source} are {seconds} s ahead of the server's clock");
    out.add(Severity::Warning, "tokens-ahead", &found)
        .why(
            "A clock was ahead during a grant. Until it has caught up, a failover or a loss of data can repeat or \
             lower tokens, so that a fence accepts two holders.",
        )
        .remedy(
            "Put off failovers and restarts for that long, and delete nothing. If you cannot wait, see \"Tokens ahead \
             of the clock\" in the guide's Fencing chapter.",
        );
}

/// A number with its noun: "1 replica", "2 replicas".
pub(crate) fn counted(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}
