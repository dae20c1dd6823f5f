//! Sets of TCP ports, written like `80,8000-8010`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// A set of ports. Its ranges are sorted, and neither overlap nor touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortSet(Vec<RangeInclusive<u16>>);

/// An item that is neither a port nor a range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither a port nor a range like 8000-8010")]
pub struct InvalidPortSet(String);

impl PortSet {
    /// Returns the set of all ports.
    pub fn all() -> Self {
        Self(vec![RangeInclusive::new(1, u16::MAX)])
    }

    /// Returns whether the set has no port.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set has `port`.
    pub fn contains(&self, port: u16) -> bool {
        self.0.iter().any(|range| range.contains(&port))
    }

    /// Returns the ports in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(Clone::clone)
    }

    /// Returns the ports that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let excluded = self.complement().0.into_iter().chain(other.0.clone());
        Self::from_ranges(excluded.collect()).complement()
    }

    fn complement(&self) -> Self {
        let mut gaps = Vec::new();
        let mut next = Some(1);
        for range in &self.0 {
            gaps.extend(next.map(|first| first..=range.start() - 1));
            next = range.end().checked_add(1);
        }
        gaps.extend(next.map(|first| first..=u16::MAX));
        gaps.retain(|gap| !gap.is_empty());
        Self(gaps)
    }

    fn from_ranges(mut ranges: Vec<RangeInclusive<u16>>) -> Self {
        ranges.sort_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let touches = *next.start() <= kept.end().saturating_add(1);
            if touches {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            touches
        });
        Self(ranges)
    }
}

impl FromIterator<u16> for PortSet {
    /// Ignores 0, which is no port.
    fn from_iter<I: IntoIterator<Item = u16>>(ports: I) -> Self {
        let ports = ports.into_iter().filter(|port| *port != 0);
        Self::from_ranges(ports.map(|port| port..=port).collect())
    }
}

impl FromStr for PortSet {
    type Err = InvalidPortSet;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = |item: &str| {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            match (first.parse(), last.parse()) {
                (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
                _ => Err(InvalidPortSet(item.to_owned())),
            }
        };
        let ranges: Result<_, _> = text.split_terminator(',').map(range).collect();
        ranges.map(Self::from_ranges)
    }
}

impl fmt::Display for PortSet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(out, "{separator}{}", range.start())?;
            if range.start() != range.end() {
                write!(out, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl serde::Serialize for PortSet {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for PortSet {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn subtraction_gives_the_canonical_spelling() {
        for (ports, skipped, expected) in [
            ("", "", ""),
            ("81,80,90-95,92-93", "", "80-81,90-95"),
            ("1-65535", "25,3306-3308", "1-24,26-3305,3309-65535"),
            ("1-65535", "1,65535", "2-65534"),
            ("80,443", "1-65535", ""),
        ] {
            let [ports, skipped] = [ports, skipped].map(|it| it.parse::<PortSet>().unwrap());
            assert_eq!(ports.without(&skipped).to_string(), expected);
        }
    }

    #[test]
    fn invalid_items_are_rejected() {
        for text in ["0", "90-80", "http", "80,,81", "65536"] {
            assert!(text.parse::<PortSet>().is_err(), "{text}");
        }
    }
}
