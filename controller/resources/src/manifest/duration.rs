//! Durations as users write them in resources, annotations and the controller's configuration.

use std::time::Duration;

use jiff::SignedDuration;

use crate::kinds;

/// The syntax of [`xds_api::duration::parse`], for the schemas of CRDs.
#[cfg(test)]
pub(super) const PATTERN: &str = r"^\+?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h|d))+$";

/// Resources are stored in Gateway API's format, which has five digits for the hours.
const MAX_STORED: Duration = Duration::from_hours(100_000);

/// Parses a duration in a resource. Its `Display` is the stored format, which every release reads.
pub(super) fn parse_resource(text: &str) -> Result<kinds::Duration, String> {
    let duration = xds_api::duration::parse(text)
        .map_err(|error| format!("`{text}` is not valid: {error}"))?;
    if duration >= MAX_STORED {
        return Err(format!("`{text}` is too long; use at most 99999h"));
    }
    match u64::try_from(duration.as_millis()) {
        Ok(millis) if Duration::from_millis(millis) == duration => {
            Ok(kinds::Duration::from_millis(millis))
        }
        _ => Err(format!("`{text}` is too precise; use whole milliseconds")),
    }
}

/// Parses a duration in an annotation or the configuration. These also accept forms such as
/// `1h 30m` and `PT90M`, so that existing files keep working.
pub fn parse_setting(text: &str) -> Option<Duration> {
    let lenient = || text.parse::<SignedDuration>().ok()?.try_into().ok();
    xds_api::duration::parse(text).ok().or_else(lenient)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn resources_store_the_format_of_gateway_api() {
        let pattern = regex::Regex::new(PATTERN).unwrap();
        for (text, stored) in [("1.5s", "1s500ms"), ("7d", "168h"), ("2000us", "2ms")] {
            assert_eq!(parse_resource(text).unwrap().to_string(), stored);
            assert!(pattern.is_match(text), "{text}");
        }
        for (text, reason) in [("1us", "whole"), ("100000h", "too long"), ("5", "unit")] {
            assert!(parse_resource(text).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn settings_accept_days_and_the_older_forms() {
        for text in ["1.5d", "1d12h", "36h", "36 hours", "PT36H"] {
            assert_eq!(
                parse_setting(text),
                Some(Duration::from_hours(36)),
                "{text}"
            );
        }
        assert_eq!(parse_setting("-1h"), None);
    }
}
