//! Reads a duration that a person has written.

use std::time::Duration;

use jiff::fmt::friendly::SpanParser;

use crate::error::{Error, InvalidInput};

/// The units that have no fixed length.
const CALENDAR_UNITS: [&str; 8] = ["M", "month", "months", "y", "yr", "yrs", "year", "years"];

/// The most that `jiff` reads. A script may print more.
const MAX_DECIMALS: usize = 9;

const EXAMPLES: &str = "durations look like 250ms, 10s, 5m, 1h30m or 0";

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
    sum_of_terms(text).map_err(|problem| Error::invalid(InvalidInput::Duration, problem))
}

/// Reads each number with its unit alone, because `jiff` wants falling units, and a fraction only in the last.
fn sum_of_terms(text: &str) -> Result<Duration, String> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "a unit is missing: write {text}ms, {text}s, {text}m or {text}h"
        ));
    }

    let mut sum = Duration::ZERO;
    let mut rest = text;
    loop {
        let (number, after) = split_before(rest, char::is_alphabetic);
        let (unit, after) = split_before(after, |character| !character.is_alphabetic());
        sum = sum.checked_add(term(number, unit)?).ok_or_else(too_long)?;

        rest = after.trim_start();
        if rest.is_empty() {
            return Ok(sum);
        }
    }
}

fn split_before(text: &str, is_next: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_next).unwrap_or(text.len()))
}

fn term(number: &str, unit: &str) -> Result<Duration, String> {
    if CALENDAR_UNITS.contains(&unit) {
        return Err("months (M) and years vary in length; write minutes as in 5m, and days as in 30d".to_owned());
    }

    let mut number: String = number.split_whitespace().collect();
    if !number.replacen('.', "", 1).bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("expected a number and a unit ({EXAMPLES})"));
    }

    if let Some(point) = number.find('.') {
        number.truncate(point + 1 + MAX_DECIMALS);
    }

    // For `jiff`, days and weeks depend on a calendar.
    let (unit, factor) = match unit {
        "d" | "day" | "days" => ("h", 24),
        "w" | "wk" | "wks" | "week" | "weeks" => ("h", 7 * 24),
        _ => (unit, 1),
    };
    let parsed = SpanParser::new().parse_unsigned_duration(number + unit);
    let length =
        parsed.map_err(|_| format!("a unit is unknown, or a number is malformed or too large ({EXAMPLES})"))?;
    length.checked_mul(factor).ok_or_else(too_long)
}

fn too_long() -> String {
    format!("it is too long ({EXAMPLES})")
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
    fn units_may_come_in_any_order_and_each_may_have_a_fraction() {
        for (text, milliseconds) in [
            ("30s 1m", 90_000),
            ("1m1m", 120_000),
            ("1.5h30m", 7_200_000),
            ("1.500000000000s", 1_500),
            ("0.5d", 43_200_000),
            ("1.5 weeks", 907_200_000),
            (" 1 000 msec ", 1_000),
            ("2000µs", 2),
        ] {
            assert_eq!(parse_duration(text).unwrap().as_millis(), milliseconds, "{text}");
        }
        assert_eq!(parse_duration(&format!("{}s", u64::MAX)).unwrap().as_secs(), u64::MAX);
    }

    #[test]
    fn others_are_rejected_with_a_hint() {
        for text in [
            "",
            "ten",
            "-5s",
            "5 parsecs",
            "5m ago",
            "1h30",
            "1,5h",
            "99999999999999999999s",
        ] {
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
