//! Selects calls on the simulated network, either to give them a fault or to count them in a test.

use std::fmt;
use std::sync::Arc;

use super::call::{Call, CallKind};

type Condition = Arc<dyn Fn(&Call) -> bool + Send + Sync>;

/// Selects calls. All its conditions must hold.
#[derive(Clone, Default)]
#[must_use]
pub struct Matcher {
    kinds: Vec<CallKind>,
    conditions: Vec<(String, Condition)>,
}

impl Matcher {
    /// Matches all calls, including signals.
    pub fn any() -> Self {
        Self::default()
    }

    /// Matches one kind of call.
    pub fn kind(kind: CallKind) -> Self {
        Self::kinds([kind])
    }

    /// Matches any of these kinds.
    pub fn kinds(kinds: impl IntoIterator<Item = CallKind>) -> Self {
        Self {
            kinds: kinds.into_iter().collect(),
            conditions: Vec::new(),
        }
    }

    /// Matches all calls except signals, subscriptions, process records and the opening of connections.
    pub fn requests() -> Self {
        use CallKind::{Connect, Process, Signal, Subscribe};
        Self::any().and("requests".to_owned(), |call| {
            !matches!(call.kind, Connect | Process | Signal | Subscribe)
        })
    }

    /// Matches the messages from a server.
    pub fn signals() -> Self {
        Self::kind(CallKind::Signal)
    }

    /// Also requires exactly this name among the call's names.
    pub fn named(self, name: &str) -> Self {
        let name = name.to_owned();
        self.and(format!("named {name}"), move |call| call.names.contains(&name))
    }

    /// Also requires a name, an owner id or a detail that contains `text`.
    pub fn containing(self, text: &str) -> Self {
        let text = text.to_owned();
        self.and(format!("containing {text}"), move |call| {
            let mut texts = call.names.iter().chain(&call.owners).chain([&call.detail]);
            texts.any(|whole| whole.contains(&text))
        })
    }

    /// Also requires this server.
    pub fn on_node(self, node: usize) -> Self {
        self.and(format!("on node {node}"), move |call| call.node == node)
    }

    /// Also requires this process.
    pub fn on_link(self, link: usize) -> Self {
        self.and(format!("on link {link}"), move |call| call.link == link)
    }

    /// Also requires `condition`.
    pub fn when(self, condition: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Self {
        self.and("a condition".to_owned(), condition)
    }

    /// Whether the call meets all conditions.
    pub fn matches(&self, call: &Call) -> bool {
        (self.kinds.is_empty() || self.kinds.contains(&call.kind))
            && self.conditions.iter().all(|(_, condition)| condition(call))
    }

    /// Whether the matcher lists signals explicitly, rather than matching every kind of call.
    pub(super) fn names_signals(&self) -> bool {
        self.kinds.contains(&CallKind::Signal)
    }

    fn and(mut self, label: String, condition: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Self {
        self.conditions.push((label, Arc::new(condition)));
        self
    }
}

impl fmt::Debug for Matcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = self.conditions.iter().map(|(label, _)| label);
        f.debug_list().entries(&self.kinds).entries(labels).finish()
    }
}
