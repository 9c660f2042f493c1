//! Findings, and the list in which the checks collect them.

use std::fmt;

/// How much a [`Finding`] matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// For information only.
    Note,
    /// The guarantee is weakened.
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

/// One problem or observation in a [`Diagnosis`](super::Diagnosis).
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
    pub why: &'static str,
    /// What to do about it.
    pub remedy: &'static str,
}

/// Findings, most severe first. Those of equal severity stay in the order in which they were added.
#[derive(Default)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Findings {
    pub(super) fn add(&mut self, severity: Severity, id: &'static str, found: &str) -> FindingDraft<'_> {
        let index = self.0.partition_point(|other| other.severity >= severity);
        let finding = Finding {
            id,
            severity,
            found: found.to_owned(),
            why: "",
            remedy: "",
        };
        self.0.insert(index, finding);
        FindingDraft(&mut self.0[index])
    }
}

/// A finding that still lacks its explanation.
#[must_use = "a finding needs a consequence and a remedy"]
pub(super) struct FindingDraft<'a>(&'a mut Finding);

impl FindingDraft<'_> {
    pub(super) fn why(self, why: &'static str) -> Self {
        self.0.why = why;
        self
    }

    pub(super) fn remedy(self, remedy: &'static str) {
        self.0.remedy = remedy;
    }
}

/// A number with its noun: "1 replica", "2 replicas".
pub(super) fn counted(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}
