//! Formats rates, durations and sizes in few characters.

use std::time::Duration;

/// Formats a rate. Rare traffic does not round to zero.
pub fn format_rate(rate: f64) -> String {
    match rate {
        0.0 => "0".to_owned(),
        ..0.05 => "<0.1".to_owned(),
        ..100.0 => format!("{rate:.1}"),
        _ => format!("{rate:.0}"),
    }
}

/// Formats a duration with two or three significant digits.
pub fn format_duration(duration: Duration) -> String {
    match duration.as_secs_f64() * 1_000.0 {
        millis @ ..1.0 => format!("{millis:.2}ms"),
        millis @ ..10.0 => format!("{millis:.1}ms"),
        millis @ ..1_000.0 => format!("{millis:.0}ms"),
        millis @ ..100_000.0 => format!("{:.1}s", millis / 1_000.0),
        millis => format!("{:.0}s", millis / 1_000.0),
    }
}

/// Formats a number of bytes in decimal units.
pub fn format_bytes(bytes: f64) -> String {
    match bytes {
        ..1e3 => format!("{bytes:.0}B"),
        ..1e6 => format!("{:.1}kB", bytes / 1e3),
        ..1e9 => format!("{:.1}MB", bytes / 1e6),
        _ => format!("{:.1}GB", bytes / 1e9),
    }
}
