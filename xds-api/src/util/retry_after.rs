//! The `Retry-After` header, which has seconds or a date (RFC 9110 §10.2.3).

use std::time::Duration;

use http::HeaderMap;
use http::header::RETRY_AFTER;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

/// Returns the delay that a response asks for, which is zero if its date has passed. Returns `None`
/// if the header is missing or invalid.
pub fn delay(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = DateTimeParser::new().parse_timestamp(text).ok()?;
    Some(date.duration_since(now).try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now = "2026-01-05T08:00:00Z".parse().unwrap();
        let seconds = |text: &str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            delay(&headers, now).map(|delay| delay.as_secs())
        };
        assert_eq!(seconds("7"), Some(7));
        assert_eq!(seconds("Mon, 05 Jan 2026 08:00:10 GMT"), Some(10));
        assert_eq!(seconds("Mon, 05 Jan 2026 07:00:00 GMT"), Some(0));
        assert_eq!(seconds("-7"), None);
        assert_eq!(seconds("soon"), None);
    }
}
