//! Prints the library's warnings about the setup, such as replicas that do not confirm.
//!
//! The library's other events stay hidden, because the CLI reports losses and outages in its own words.

use std::collections::HashSet;
use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};

use lockkeeper::SETUP_TARGET;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::print_error;
use crate::arguments::Verbosity;

/// From now on, prints each warning about the setup, unless `--quiet` is set.
pub(super) fn print_setup_warnings(verbosity: Verbosity) {
    if verbosity.quiet {
        return;
    }

    let subscriber = tracing_subscriber::registry()
        .with(Printer::default())
        .with(Targets::new().with_target(SETUP_TARGET, Level::WARN));
    tracing::subscriber::set_global_default(subscriber).expect("the CLI has no other subscriber");
}

#[derive(Default)]
struct Printer {
    /// A keeper warns only once, but each attempt to connect creates a new one.
    printed: Mutex<HashSet<String>>,
}

impl<S: Subscriber> Layer<S> for Printer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        let mut details = Vec::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            name => details.push(format!("{name}: {value:?}")),
        });
        let line = format!("warning: {message} ({})", details.join(", "));

        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        if printed.insert(line.clone()) {
            print_error(line);
        }
    }
}
