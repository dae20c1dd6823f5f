//! Settings that only Maille's own proxy implements. Each is one field of its configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::values::bounded_duration;

/// The setting that makes the sidecar connect to the application from the client's address.
pub(crate) const PRESERVE_SOURCE: &str = "preserve-source-ports";

/// The settings that are in effect, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NativeSettings(BTreeMap<&'static str, ConfigField>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct ConfigField {
    section: &'static str,
    key: &'static str,
    value: Value,
}

impl NativeSettings {
    /// Sets a field to the parsed `text`. An empty text removes an inherited value.
    pub(super) fn set(
        &mut self,
        name: &'static str,
        [section, key]: [&'static str; 2],
        text: &str,
        parse: fn(&str) -> Result<Value, String>,
    ) -> Result<(), String> {
        if text.is_empty() {
            self.0.remove(name);
        } else {
            let value = parse(text)?;
            let field = ConfigField {
                section,
                key,
                value,
            };
            self.0.insert(name, field);
        }
        Ok(())
    }

    /// Removes all settings but these.
    pub(crate) fn retain(&mut self, names: &[&str]) {
        self.0.retain(|name, _| names.contains(name));
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied()
    }

    pub(crate) fn preserves_source(&self) -> bool {
        self.0.contains_key(PRESERVE_SOURCE)
    }

    /// Returns the sections of the proxy's configuration. They hold only the fields that are set,
    /// because an older proxy rejects fields that it does not know.
    pub(crate) fn sections(&self) -> BTreeMap<&'static str, Map<String, Value>> {
        let mut sections: BTreeMap<_, Map<_, _>> = BTreeMap::new();
        for field in self.0.values() {
            let section = sections.entry(field.section).or_default();
            section.insert(field.key.to_owned(), field.value.clone());
        }
        sections
    }
}

/// Parses an integer in `range`.
pub(super) fn number(text: &str, range: RangeInclusive<u32>) -> Result<Value, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    let (first, last) = range.into_inner();
    let error = || format!("`{text}` is not a number from {first} to {last}");
    number.map(Value::from).ok_or_else(error)
}

/// Parses a duration in `range`.
pub(super) fn duration(text: &str, range: RangeInclusive<Duration>) -> Result<Value, String> {
    let (min, max) = range.into_inner();
    let duration = bounded_duration(text, max)?;
    if duration < min {
        return Err(format!("`{text}` is too short; use at least `{min:?}`"));
    }
    Ok(json!(format!("{}ms", duration.as_millis())))
}

/// Parses a comma-separated list of single ports.
pub(super) fn port_list(text: &str) -> Result<Value, String> {
    let port = |port: &str| match port.trim().parse::<u16>() {
        Ok(port @ 1..) => Ok(port),
        _ => Err(format!(
            "`{port}` is not a port; list ports from 1 to 65535, such as 80,5432"
        )),
    };
    let ports: BTreeSet<u16> = text.split(',').map(port).collect::<Result<_, _>>()?;
    Ok(json!(ports))
}
