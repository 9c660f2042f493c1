//! Reads a duration that a person has written.

use std::time::Duration;

use crate::error::{Error, InvalidInput};

/// The units of `humantime` that have no fixed length.
const CALENDAR_UNITS: [&str; 8] = ["M", "month", "months", "y", "yr", "yrs", "year", "years"];

/// Reads a duration such as `250ms`, `10s`, `5m`, `1h30m`, `7d` or `0`, for a lease or a wait in your configuration.
///
/// # Errors
/// [`Error::Invalid`] for any other text. That includes months and years, whose lengths vary, and so `5M`.
///
/// # Examples
/// ```
/// assert_eq!(lockkeeper::parse_duration("1m30s")?.as_secs(), 90);
/// assert!(lockkeeper::parse_duration("5M").is_err());
/// # Ok::<(), lockkeeper::Error>(())
/// ```
pub fn parse_duration(text: &str) -> Result<Duration, Error> {
    let mut units = text.split(|character: char| !character.is_alphabetic());
    let problem = match humantime::parse_duration(text) {
        Ok(_) if units.any(|unit| CALENDAR_UNITS.contains(&unit)) => {
            "months (M) and years vary in length; write minutes as in 5m, and days as in 30d".to_owned()
        }
        Ok(duration) => return Ok(duration),
        Err(_) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("a unit is missing: write {text}ms, {text}s, {text}m or {text}h")
        }
        Err(problem) => format!("{problem} (durations look like 250ms, 10s, 5m, 1h30m or 0)"),
    };
    Err(Error::invalid(InvalidInput::Duration, problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkeeper_testkit::assert_invalid;

    #[test]
    fn the_documented_forms_are_read() {
        for (text, milliseconds) in [
            ("250ms", 250),
            ("10s", 10_000),
            ("5m", 300_000),
            ("1h30m", 5_400_000),
            ("1day", 86_400_000),
            ("0", 0),
            ("0s", 0),
        ] {
            assert_eq!(parse_duration(text).unwrap().as_millis(), milliseconds, "{text}");
        }
    }

    #[test]
    fn others_are_rejected_with_a_hint() {
        for text in ["", "ten", "-5s", "5 parsecs", "99999999999999999999s"] {
            assert_invalid(parse_duration(text), "250ms");
        }
        assert_invalid(parse_duration("5"), "5ms, 5s");
    }

    #[test]
    fn months_and_years_are_rejected() {
        for text in ["5M", "1h30M", "1month", "2 months", "1y", "1.5yrs", "1year 2d"] {
            assert_invalid(parse_duration(text), "as in 5m");
        }
    }
}
