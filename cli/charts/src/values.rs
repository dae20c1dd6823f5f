//! Chart values: merges values files and `--set` flags as Helm does.

use std::path::{Path, PathBuf};

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::util::yaml::to_yaml_text;
use serde_json::Value;
use xds_api::yaml::{self, Budget, Node};

use super::set::{self, Notation};

/// The values passed on the command line.
#[derive(Clone, Debug, Default)]
pub struct ValueOverrides {
    /// Values files. Later ones override earlier ones, and `-` is standard input.
    pub files: Vec<PathBuf>,
    /// `a.b=c` assignments, which override the files.
    pub set: Vec<String>,
    /// Like `set`, but every value is a string.
    pub set_string: Vec<String>,
    /// Like `set`, with JSON values. As in Helm, `set` overrides these.
    pub set_json: Vec<String>,
}

impl ValueOverrides {
    /// Merges all overrides into `base`. Nulls are retained, so that they can remove chart
    /// defaults.
    ///
    /// # Errors
    /// A file cannot be read, or a `--set` is malformed.
    pub fn apply_to(&self, base: Value) -> Outcome<Value> {
        let mut values = base;
        for file in &self.files {
            values = read_file(file)?.into_iter().fold(values, overlay);
        }
        for (flag, arguments, notation) in [
            ("--set-json", &self.set_json, Notation::Json),
            ("--set", &self.set, Notation::Typed),
            ("--set-string", &self.set_string, Notation::Text),
        ] {
            for argument in arguments {
                set::apply(&mut values, argument, notation).map_err(|message| {
                    Failure::new(Exit::Usage, format!("invalid {flag}: {message}")).hint(
                        "use `path.to.value=something`; write a literal comma or dot as `\\,` or `\\.`",
                    )
                })?;
            }
        }
        Ok(values)
    }
}

/// Merges maps recursively, and replaces other values. A null is retained, to remove its key later.
pub fn overlay(base: Value, patch: Value) -> Value {
    match (base, patch) {
        (base, Value::Null) if base.is_object() => base,
        (Value::Object(mut base), Value::Object(patch)) => {
            for (key, value) in patch {
                let old = base.remove(&key).unwrap_or_default();
                let new = if value.is_null() {
                    value
                } else {
                    overlay(old, value)
                };
                base.insert(key, new);
            }
            Value::Object(base)
        }
        (_, patch) => patch,
    }
}

/// Removes the keys whose value is null, recursively.
pub(super) fn strip_nulls(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            let present = map.into_iter().filter(|(_, value)| !value.is_null());
            let stripped = present.map(|(key, value)| (key, strip_nulls(value)));
            Value::Object(stripped.collect())
        }
        other => other,
    }
}

/// Reads the documents of a values file.
fn read_file(file: &Path) -> Outcome<Vec<Value>> {
    let name = file.display().to_string();
    let text = if name == "-" {
        xds_api::text::read_from(std::io::stdin().lock())
    } else {
        xds_api::text::read(file)
    };
    let text = text.map_err(|error| {
        let is_too_large = error.kind() == std::io::ErrorKind::FileTooLarge;
        let exit = if is_too_large {
            Exit::Refused
        } else {
            Exit::NotFound
        };
        Failure::new(exit, format!("cannot read {name}")).caused_by(error)
    })?;
    let documents = documents(&text, &name, |node| {
        node.reject_duplicate_keys()?;
        remove_omitted(node);
        Ok(())
    })?;
    if !documents.iter().all(Value::is_object) {
        let message = format!("{name} is not a values file: expected a YAML map");
        return Err(Failure::new(Exit::Refused, message));
    }
    Ok(documents)
}

/// Removes the keys with nothing after them, so that only an explicit `null` removes a default.
fn remove_omitted(node: &mut Node) {
    match &mut node.value {
        yaml::Value::Map(entries) => {
            entries.retain(|(_, value)| !value.is_omitted());
            for (_, value) in entries {
                remove_omitted(value);
            }
        }
        yaml::Value::List(items) => items.iter_mut().for_each(remove_omitted),
        _ => {}
    }
}

/// Parses one YAML or JSON document. An empty one is null.
pub(super) fn read(text: &str, name: &str) -> Outcome<Value> {
    let root = yaml::parse_one(text).map_err(|error| invalid(name, error))?;
    Ok(root.to_json())
}

/// Parses a rendered document. `podAnnotations` may repeat a key of the chart: as in kubectl, the
/// last one wins.
pub(super) fn read_rendered(text: &str, name: &str) -> Outcome<Value> {
    Ok(documents(text, name, |_| Ok(()))?.pop().unwrap_or_default())
}

fn documents(
    text: &str,
    name: &str,
    prepare: fn(&mut Node) -> Result<(), yaml::Error>,
) -> Outcome<Vec<Value>> {
    let mut budget = Budget::for_input(text.len());
    let values = yaml::parse(text, &mut budget).map(|document| {
        let mut node = document?.into_node()?;
        prepare(&mut node).map(|()| node.to_json())
    });
    let values: Result<_, _> = values.collect();
    values.map_err(|error| invalid(name, error))
}

fn invalid(name: &str, error: yaml::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{name} is not valid YAML")).caused_by(error)
}

pub(super) fn write(value: &Value) -> Outcome<String> {
    to_yaml_text(value).context("cannot write YAML")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn sources_apply_in_the_order_of_helm() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a: 1\nb: 1\n---\nb: 2\nc: 2\n---\n").unwrap();
        let settings = ValueOverrides {
            files: vec![file.path().to_owned()],
            set_json: vec!["c=3,d=3".to_owned()],
            set: vec!["d=4,e=4".to_owned()],
            set_string: vec!["e=5".to_owned()],
        };
        let values = settings.apply_to(json!({})).unwrap();
        assert_eq!(values, json!({"a": 1, "b": 2, "c": 3, "d": 4, "e": "5"}));
    }

    #[test]
    fn a_key_without_a_value_keeps_its_default_and_null_removes_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a:\n  enabled:\nb:\n  # c: 2\nd: null\n").unwrap();
        let settings = ValueOverrides {
            files: vec![file.path().to_owned()],
            ..ValueOverrides::default()
        };
        let defaults = json!({"a": {"enabled": true}, "b": {"c": 1}, "d": 1});
        let values = strip_nulls(overlay(defaults, settings.apply_to(json!({})).unwrap()));
        assert_eq!(values, json!({"a": {"enabled": true}, "b": {"c": 1}}));
    }

    #[test]
    fn maps_are_merged_and_other_values_are_replaced() {
        let check = |base: Value, patch: Value, expected: Value| {
            assert_eq!(strip_nulls(overlay(base, patch)), expected);
        };
        check(
            json!({"a": {"b": 1, "c": 2}}),
            json!({"a": {"b": 3}}),
            json!({"a": {"b": 3, "c": 2}}),
        );
        check(
            json!({"a": {"b": 1, "c": 2}}),
            json!({"a": {"b": null}}),
            json!({"a": {"c": 2}}),
        );
        check(json!({"a": [1, 2]}), json!({"a": [3]}), json!({"a": [3]}));
        check(json!({"a": {"b": 1}}), json!({"a": 1}), json!({"a": 1}));
        check(json!({"a": 1}), Value::Null, json!({"a": 1}));
    }
}
