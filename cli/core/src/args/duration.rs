//! Value parsers for durations. All use the syntax of [`xds_api::duration`].

use std::time::Duration;

use xds_api::duration;

/// Parses a duration that must not be zero.
pub fn positive(text: &str) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(Duration::ZERO) => Err("the duration must not be zero".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses a positive duration, and rounds it up to whole seconds.
pub fn positive_seconds(text: &str) -> Result<Duration, String> {
    positive(text).map(|duration| Duration::from_secs(round_up(duration)))
}

/// Parses a duration, or `0`.
pub fn or_zero(text: &str) -> Result<Duration, String> {
    let text = if text == "0" { "0s" } else { text };
    duration::parse(text).map_err(|error| error.to_string())
}

/// Parses a duration, or a bare number of seconds.
pub fn or_seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_) => duration::parse(text).map_err(|error| error.to_string()),
    }
}

/// Parses like [`or_seconds`], and rounds up to whole seconds.
pub fn seconds(text: &str) -> Result<u32, String> {
    let seconds = round_up(or_seconds(text)?);
    u32::try_from(seconds).map_err(|_| format!("the duration must be at most {}s", u32::MAX))
}

/// Rounding down could give zero, which often means "forever" or "the default".
fn round_up(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}
