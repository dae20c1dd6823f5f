//! The duration syntax of all files and flags: Go's `time.ParseDuration`, plus `d` for 24 hours.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;

/// Each unit with its length in nanoseconds.
const UNITS: [(&str, u128); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3_600 * SECOND),
    ("d", 86_400 * SECOND),
];

/// The longest duration, about 292 years as in Go. Adding it to the current time cannot overflow.
pub const MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

/// Later digits of a fraction are worth less than a nanosecond, even of a day.
const MAX_FRACTION_DIGITS: usize = 18;

/// The reason why a text is not a duration. The message does not repeat the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// The text is a bare number, or ends with one.
    #[error("a duration needs a unit (ms, s, m, h or d), as in 30s or 1m30s")]
    MissingUnit,
    /// The text starts with a minus sign.
    #[error("a duration must not be negative")]
    Negative,
    /// The duration exceeds [`MAX`].
    #[error("a duration must be shorter than 292 years")]
    TooLong,
    /// Any other syntax error.
    #[error("expected a duration such as 250ms, 1.5s, 1m30s or 7d")]
    Invalid,
}

/// Parses one or more decimal numbers, each followed by a unit: `250ms`, `1.5s`, `1m30s`, `7d`.
///
/// A bare number is an error, even `0`. Fractions of a nanosecond are truncated.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    if text.starts_with('-') {
        return Err(DurationError::Negative);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut total: u128 = 0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        total = total.saturating_add(nanoseconds(number, unit)?);
        rest = tail;
        if rest.is_empty() {
            break;
        }
    }
    let total = u64::try_from(total).ok().map(Duration::from_nanos);
    total
        .filter(|total| *total <= MAX)
        .ok_or(DurationError::TooLong)
}

/// Converts one term. `number` consists of digits and dots.
fn nanoseconds(number: &str, unit: &str) -> Result<u128, DurationError> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return Err(DurationError::Invalid);
    }
    if unit.is_empty() {
        return Err(DurationError::MissingUnit);
    }
    let found = UNITS.iter().find(|(name, _)| *name == unit);
    let (_, length) = found.ok_or(DurationError::Invalid)?;
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let scale = fraction.bytes().fold(1, |scale: u128, _| scale * 10);
    let whole = decimal(whole).saturating_mul(*length);
    Ok(whole.saturating_add(decimal(fraction) * length / scale))
}

fn decimal(digits: &str) -> u128 {
    digits.bytes().fold(0, |number: u128, digit| {
        let digit = u128::from(digit - b'0');
        number.saturating_mul(10).saturating_add(digit)
    })
}

#[cfg(test)]
mod tests {
    use super::{DurationError::*, *};

    #[test]
    fn durations_follow_the_syntax_of_go_with_days() {
        let millis = |millis| Ok(Duration::from_millis(millis));
        for (text, expected) in [
            ("0s", millis(0)),
            ("250ms", millis(250)),
            ("1.5s", millis(1_500)),
            (".5s", millis(500)),
            ("+5.s", millis(5_000)),
            ("1m30s", millis(90_000)),
            ("0.1h", millis(360_000)),
            ("7d", millis(604_800_000)),
            ("1d12h", millis(129_600_000)),
            ("1500us", Ok(Duration::from_micros(1_500))),
            ("2\u{b5}s1.9ns", Ok(Duration::from_nanos(2_001))),
            ("9223372036854775807ns", Ok(MAX)),
            ("9223372036854775808ns", Err(TooLong)),
            ("999999999999999999999999999999999999999999d", Err(TooLong)),
            ("30", Err(MissingUnit)),
            ("0", Err(MissingUnit)),
            ("1m30", Err(MissingUnit)),
            ("-1s", Err(Negative)),
            ("", Err(Invalid)),
            ("s", Err(Invalid)),
            (".s", Err(Invalid)),
            ("1.2.3s", Err(Invalid)),
            ("10 s", Err(Invalid)),
            ("1w", Err(Invalid)),
        ] {
            assert_eq!(parse(text), expected, "{text:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn parsing_never_panics(text in "[-+0-9.dhmnsu\u{b5} ]{0,60}") {
            let _ = parse(&text);
        }
    }
}
