//! The host users whose connections belong to a workload, given by UID, UID range or name.

use maille_process::config::FieldReader;
use serde::{Serialize, Serializer};
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The host's user database.
const PASSWD: &str = "/etc/passwd";
/// The kernel's `(uid_t)-1`, which no user has.
const INVALID_UID: u32 = u32::MAX;
/// A workload runs as few users. Larger sets should use ranges.
const MAX_ENTRIES: usize = 256;

/// A set of UIDs, as disjoint ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UidSet(Vec<RangeInclusive<u32>>);

/// One configured entry: a UID, a range, or a user name resolved to its UID.
struct UserEntry(RangeInclusive<u32>);

impl UidSet {
    pub(super) fn read(fields: &mut FieldReader) -> Self {
        let users: Vec<UserEntry> = fields.strings_or_numbers("users").unwrap_or_default();
        fields.limit_entries("users", users.len(), MAX_ENTRIES);
        let mut ranges: Vec<_> = users.into_iter().map(|user| user.0).collect();
        ranges.sort_by_key(|range| *range.start());
        for pair in ranges.windows(2) {
            if pair[0].end() >= pair[1].start() {
                let (first, second) = (format_range(&pair[0]), format_range(&pair[1]));
                fields.error("users", format!("{first} and {second} overlap"));
            }
        }
        Self(ranges)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set has a user.
    pub fn contains(&self, uid: u32) -> bool {
        self.0.iter().any(|range| range.contains(&uid))
    }

    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> &[RangeInclusive<u32>] {
        &self.0
    }

    /// Returns the first range of UIDs that both sets contain.
    pub(super) fn first_overlap(&self, other: &Self) -> Option<String> {
        let overlap = |a: &RangeInclusive<u32>, b: &RangeInclusive<u32>| {
            let (first, last) = (*a.start().max(b.start()), *a.end().min(b.end()));
            (first <= last).then(|| format_range(&(first..=last)))
        };
        let mut ranges = self.0.iter();
        ranges.find_map(|a| other.0.iter().find_map(|b| overlap(a, b)))
    }
}

/// Formats a range in configuration syntax.
fn format_range(range: &RangeInclusive<u32>) -> String {
    if range.start() == range.end() {
        range.start().to_string()
    } else {
        format!("{}-{}", range.start(), range.end())
    }
}

impl Serialize for UidSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(format_range))
    }
}

impl FromStr for UserEntry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.starts_with(|first: char| first.is_ascii_digit()) {
            let passwd = std::fs::read_to_string(PASSWD);
            let passwd = passwd.map_err(|error| format!("cannot read {PASSWD}: {error}"))?;
            return lookup_user(text, &passwd);
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let number = |text: &str| text.parse().ok().filter(|uid| *uid != INVALID_UID);
        match (number(first), number(last)) {
            (Some(first), Some(last)) if first <= last => Ok(Self(first..=last)),
            (Some(_), Some(_)) => Err("must be a range from a lower to a higher number".to_owned()),
            _ => Err(format!(
                "must be a UID up to {}, a range such as 2000-2999, or a user name",
                INVALID_UID - 1
            )),
        }
    }
}

/// Looks up a user's UID in `passwd(5)` text.
fn lookup_user(name: &str, passwd: &str) -> Result<UserEntry, String> {
    let mut uids = passwd.lines().filter_map(|line| {
        let mut parts = line.split(':');
        let (found, _password, uid) = (parts.next()?, parts.next()?, parts.next()?);
        (found == name).then(|| uid.parse::<u32>().ok())?
    });
    uids.next().map(|uid| UserEntry(uid..=uid)).ok_or_else(|| {
        format!(
            "no such user in {PASSWD}; use the numeric UID for a user that is defined elsewhere"
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const SAMPLE_PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:1001:100::/:/bin/false\n";

    #[test]
    fn users_parse_as_uids_ranges_and_names() {
        let check = |text: &str, expected: RangeInclusive<u32>| {
            assert_eq!(text.parse::<UserEntry>().map(|user| user.0), Ok(expected));
        };
        check("0", 0..=0);
        check("1001", 1001..=1001);
        check("2000-2999", 2000..=2999);
        check("4294967294", 4_294_967_294..=4_294_967_294);
        // Every host has this user.
        check("root", 0..=0);
        assert_eq!(
            lookup_user("web", SAMPLE_PASSWD).map(|user| user.0),
            Ok(1001..=1001)
        );
    }

    #[test]
    fn invalid_users_are_rejected() {
        let check = |text: &str, expected: &str| {
            let error = text.parse::<UserEntry>().map(|user| user.0).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        };
        check("4294967295", "up to 4294967294");
        check("1x", "up to 4294967294");
        check("5-", "up to 4294967294");
        check("9-5", "from a lower to a higher");
        check("no such user", "use the numeric UID");
        assert!(lookup_user("we", SAMPLE_PASSWD).is_err());
    }
}
