//! Output formats: text and tables for people, JSON for programs.

mod colour;
mod diagnosis;
mod listing;
mod locks;
mod messages;
mod terminal;
mod text;

pub(crate) use colour::{Paint, colour_wanted};
pub(crate) use diagnosis::{DiagnosisReport, FindingReport, GuaranteeReport, TrialReport, write_diagnoses};
pub(crate) use listing::{
    abbreviation_for, fitted_table, warn_if_cut_off, whole_table, with_abbreviated_owners, write_changes,
    write_json_list,
};
pub(crate) use locks::{UnlockReport, write_cleared_mark, write_lock, write_unlock};
pub(crate) use messages::flush_messages;
pub(crate) use messages::print_error;
#[cfg(target_os = "linux")]
pub(crate) use messages::print_in_background;
pub(crate) use terminal::{Screen, screen};
pub(crate) use text::{is_hidden, sanitized, to_json, write_json};
