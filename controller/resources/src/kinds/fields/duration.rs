//! Durations in Gateway API's format (GEP-2257): `10s`, `1h30m`, `250ms`.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// A duration of up to four numbers with one to five digits, each with `h`, `m`, `s` or `ms`. It is
/// serialized in its shortest form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(extend("format" = "duration"))]
pub struct Duration(#[schemars(with = "String")] std::time::Duration);

/// The error for a string that is not a valid duration.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "`{0}` is not a duration; write it as `250ms`, `10s`, `5m` or `1h30m` (up to four whole numbers, each with h, m, s or ms)"
)]
pub struct DurationError(String);

impl Duration {
    /// Creates a duration from milliseconds.
    pub const fn from_millis(millis: u64) -> Self {
        Self(std::time::Duration::from_millis(millis))
    }

    /// Creates a duration from seconds.
    pub const fn from_secs(secs: u64) -> Self {
        Self(std::time::Duration::from_secs(secs))
    }

    /// Returns the standard library's duration.
    pub const fn get(self) -> std::time::Duration {
        self.0
    }

    /// Returns the milliseconds. The parts are bounded, so this never overflows.
    pub fn as_millis(self) -> u64 {
        u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the duration is zero, which disables most timeouts.
    pub const fn is_zero(self) -> bool {
        self.0.is_zero()
    }
}

impl FromStr for Duration {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text)
            .map(Self::from_millis)
            .ok_or_else(|| DurationError(text.to_owned()))
    }
}

fn parse(text: &str) -> Option<u64> {
    let mut rest = text;
    let mut millis = 0u64;
    let mut parts = 0;
    while !rest.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        if !(1..=5).contains(&digits) || parts == 4 {
            return None;
        }
        let number: u64 = rest[..digits].parse().ok()?;
        rest = &rest[digits..];
        let letters = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        millis += number * unit_millis(&rest[..letters])?;
        rest = &rest[letters..];
        parts += 1;
    }
    (parts > 0).then_some(millis)
}

fn unit_millis(unit: &str) -> Option<u64> {
    match unit {
        "h" => Some(3_600_000),
        "m" => Some(60_000),
        "s" => Some(1_000),
        "ms" => Some(1),
        _ => None,
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.as_millis();
        if rest == 0 {
            return f.write_str("0s");
        }
        for (unit, millis) in [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)] {
            if rest >= millis {
                write!(f, "{}{unit}", rest / millis)?;
                rest %= millis;
            }
        }
        Ok(())
    }
}

impl Serialize for Duration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Duration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn durations_are_read_and_written_in_their_shortest_form() {
        let check = |text: &str, expected: Option<(u64, &str)>| {
            let parsed = text.parse::<Duration>().ok();
            assert_eq!(
                parsed.map(Duration::as_millis),
                expected.map(|(millis, _)| millis),
                "{text:?}"
            );
            assert_eq!(
                parsed.map(|d| d.to_string()),
                expected.map(|(_, canonical)| canonical.to_owned()),
                "{text:?}"
            );
        };
        check("10s", Some((10_000, "10s")));
        check("0s", Some((0, "0s")));
        check("0h", Some((0, "0s")));
        check("1500ms", Some((1_500, "1s500ms")));
        check("1h30m", Some((5_400_000, "1h30m")));
        check("90m", Some((5_400_000, "1h30m")));
        check("99999h", Some((359_996_400_000, "99999h")));
        for invalid in [
            "",
            "10",
            "s",
            "-1s",
            "1.5s",
            "1d",
            "100000s",
            "1h1m1s1ms1ms",
            "10 s",
            "١s",
            "1sm",
        ] {
            check(invalid, None);
        }
    }
}
