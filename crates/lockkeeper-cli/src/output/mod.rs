//! Output formats: text and tables for people, JSON for programs.

mod colour;
mod diagnosis;
mod listing;
mod locks;
mod terminal;
mod text;

pub use colour::{Paint, colour_wanted};
pub use diagnosis::{DiagnosisReport, FindingReport, GuaranteeReport, TrialReport, write_diagnoses};
pub use listing::{abbreviation_for, write_changes, write_list};
pub use locks::{
    HolderReport, LockReport, LockState, ProcessReport, UnlockReport, WaiterReport, write_lock, write_unlock,
};
pub use terminal::screen;
pub use text::{sanitized, to_json, write_json};
