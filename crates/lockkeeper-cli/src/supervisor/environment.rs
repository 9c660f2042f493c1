//! The environment variables that describe the held locks to the command.

use super::moment::Moment;
use std::ffi::OsString;

/// The state of the locks when the command starts. `lockkeeper man` describes the variables.
#[derive(Clone, Debug)]
pub struct HoldEnvironment {
    /// The held locks, in the order of the command line.
    pub names: Vec<HeldName>,
    /// When the first lock is lost unless it is renewed.
    pub deadline: Moment,
    /// For a job, which try of its scheduled time this is.
    pub try_number: Option<u32>,
    /// For a job, its scheduled time.
    pub due: Option<String>,
}

/// One name that is held.
#[derive(Clone, Debug)]
pub struct HeldName {
    /// The lock's name.
    pub name: String,
    /// The fencing token, if the lock is exclusive.
    pub token: Option<u64>,
    /// The owner id on the server.
    pub owner: String,
}

impl HoldEnvironment {
    /// The names in quotes, for a message.
    #[must_use]
    pub fn quoted_names(&self) -> String {
        let quoted: Vec<_> = self.names.iter().map(|held| format!("{:?}", held.name)).collect();
        quoted.join(", ")
    }

    /// The variables, as of now. One without a value must be removed, because an outer `lockkeeper` may have set it.
    #[must_use]
    pub fn variables(&self) -> Vec<(OsString, Option<OsString>)> {
        let remaining = Moment::now().until(self.deadline).as_millis();
        let deadline = self.deadline.time_since_boot().as_millis();
        let mut variables = vec![
            ("LOCKKEEPER_DEADLINE".to_owned(), Some(deadline.to_string())),
            ("LOCKKEEPER_REMAINING".to_owned(), Some(remaining.to_string())),
            (
                "LOCKKEEPER_TRY".to_owned(),
                self.try_number.map(|number| number.to_string()),
            ),
            ("LOCKKEEPER_DUE".to_owned(), self.due.clone()),
        ];

        for (index, held) in self.names.iter().enumerate() {
            // The variables are numbered only if there are several names.
            let number = match self.names.len() {
                1 => String::new(),
                _ => format!("_{}", index + 1),
            };
            let token = held.token.map(|token| token.to_string());
            variables.push((format!("LOCKKEEPER_NAME{number}"), Some(held.name.clone())));
            variables.push((format!("LOCKKEEPER_OWNER{number}"), Some(held.owner.clone())));
            variables.push((format!("LOCKKEEPER_TOKEN{number}"), token));
        }

        variables
            .into_iter()
            .map(|(name, value)| (name.into(), value.map(OsString::from)))
            .collect()
    }
}
