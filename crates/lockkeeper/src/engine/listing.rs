//! Walking through the keys of a deployment, a small step at a time.

use std::future::Future;
use std::pin::Pin;

use super::StepError;

/// How many keys a server looks at in one step: it stands still for others while it does.
pub(crate) const KEYS_PER_STEP: u32 = 100;

/// The keys that one step met, and where the next one goes on; `None` at the end.
pub(crate) type Page = (Vec<String>, Option<Cursor>);

/// A boxed future of one step through the keys.
pub(crate) type Listing<'a> = Pin<Box<dyn Future<Output = Result<Page, StepError>> + Send + 'a>>;

/// Where a walk through the keys has got to. Only the engine that made it can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The servers that are still to be walked through, the present one first; `None` if that is not known yet.
    pub(crate) servers: Option<Vec<(String, u16)>>,
    /// The server's own word for the place.
    pub(crate) position: u64,
    /// How often the state had moved when the walk began: what another server says is no continuation.
    pub(crate) moves: Option<u64>,
    /// How many servers could not be walked through.
    pub(crate) missed: usize,
}

impl Cursor {
    /// Where a walk through `servers` goes on, once the first of them has told where it goes on itself.
    pub(crate) fn onward(next: Option<Self>, mut servers: Vec<(String, u16)>, missed: usize) -> Option<Self> {
        let next = next.unwrap_or_else(|| {
            servers.remove(0);
            Self::default()
        });
        (!servers.is_empty()).then_some(Self {
            servers: Some(servers),
            missed,
            ..next
        })
    }
}
