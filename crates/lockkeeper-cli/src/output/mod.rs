//! Output formats: text and tables for people, JSON for programs.

mod colour;
mod diagnosis;
mod listing;
mod locks;
mod messages;
mod terminal;
mod text;

pub use colour::{Paint, colour_wanted};
pub use diagnosis::{DiagnosisReport, FindingReport, GuaranteeReport, TrialReport, write_diagnoses};
pub use listing::{with_abbreviated_owners, write_changes, write_list};
pub use locks::{UnlockReport, write_cleared_mark, write_lock, write_unlock};
pub use messages::flush_messages;
pub(crate) use messages::print_error;
#[cfg(target_os = "linux")]
pub(crate) use messages::print_in_background;
pub use terminal::screen;
pub use text::{sanitized, to_json, write_json};
