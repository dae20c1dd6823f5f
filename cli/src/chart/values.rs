//! A chart's values: files, `--set`, and one over the other, as Helm does it.

use std::path::PathBuf;

use serde_json::{Map, Value};
use serde_saphyr::{DuplicateKeyPolicy, Options};

use crate::failure::{Exit, Failure, Outcome};

/// Longer lists than this are not written by `--set`; it bounds what `a[4000000000]=x` makes.
const INDEX_LIMIT: usize = 1000;

/// Values as they are given on a command line.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Files, later ones over earlier ones.
    pub files: Vec<PathBuf>,
    /// `a.b=c`, over the files.
    pub set: Vec<String>,
    /// The same, but every value is a text.
    pub set_text: Vec<String>,
}

impl Settings {
    /// All of them as one value, over `base`. What is null stays so: it takes a default of the chart away.
    ///
    /// # Errors
    /// A file cannot be read, or a `--set` is not written as it should be.
    pub fn over(&self, base: Value) -> Outcome<Value> {
        let mut values = base;
        for file in &self.files {
            let name = file.display().to_string();
            let text = std::fs::read_to_string(file).map_err(|error| {
                Failure::new(Exit::NotFound, format!("cannot read {name}")).caused_by(error)
            })?;
            let read = read(&text, &name)?;
            if !(read.is_object() || read.is_null()) {
                let message = format!("{name} is not a values file: expected a YAML map");
                return Err(Failure::new(Exit::Refused, message));
            }
            values = overlay(values, read);
        }
        let texts = self.set_text.iter().map(|given| (given, true));
        for (given, text) in self.set.iter().map(|given| (given, false)).chain(texts) {
            set(&mut values, given, text).map_err(|message| {
                Failure::new(Exit::Usage, format!("--set {given}: {message}")).next(
                    "use `path.to.value=something`; write a literal comma or dot as `\\,` or `\\.`",
                )
            })?;
        }
        Ok(values)
    }
}

/// One value over another: maps are joined, everything else is replaced; null is kept, and takes a key away in the end.
pub fn overlay(base: Value, over: Value) -> Value {
    match (base, over) {
        (base, Value::Null) if base.is_object() => base,
        (Value::Object(mut base), Value::Object(over)) => {
            for (key, value) in over {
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
        (_, over) => over,
    }
}

/// Without keys that are null.
pub(super) fn settled(value: Value) -> Value {
    match value {
        Value::Object(map) => {
            let given = map.into_iter().filter(|(_, value)| !value.is_null());
            let settled = given.map(|(key, value)| (key, settled(value)));
            Value::Object(settled.collect())
        }
        other => other,
    }
}

/// Reads one YAML (or JSON) document; one without anything is null.
pub(super) fn read(text: &str, name: &str) -> Outcome<Value> {
    read_as(text, name, Options::default())
}

/// The same of what a template has become. A key may stand there twice, where `podAnnotations` name what the chart has, too: as to kubectl, the last one counts.
pub(super) fn read_rendered(text: &str, name: &str) -> Outcome<Value> {
    let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
    read_as(text, name, options)
}

fn read_as(text: &str, name: &str, options: Options) -> Outcome<Value> {
    let read = serde_saphyr::from_str_with_options::<Option<Value>>(text, options);
    let read = read.map_err(|error| {
        Failure::new(Exit::Refused, format!("{name} is not valid YAML")).caused_by(error)
    });
    read.map(Option::unwrap_or_default)
}

pub(super) fn write(value: &Value) -> Outcome<String> {
    serde_saphyr::to_string(value)
        .map_err(|error| Failure::failed("cannot write YAML").caused_by(error))
}

/// A step on the way to a value.
#[derive(Debug, PartialEq)]
enum Step {
    Key(String),
    Index(usize),
}

/// Does what `--set a.b[0]=c,d={e,f}` says.
fn set(values: &mut Value, given: &str, text: bool) -> Result<(), String> {
    for part in split(given, ',') {
        let mut sides = split(&part, '=').into_iter();
        let path = sides.next().unwrap_or_default();
        let value = sides.collect::<Vec<_>>().join("=");
        if path.len() == part.len() {
            return Err(format!("`{part}` has no `=`"));
        }
        let mut place = &mut *values;
        for step in steps(&path)? {
            place = enter(place, step);
        }
        *place = typed(&value, text);
    }
    Ok(())
}

/// Splits at a sign that stands neither after a backslash nor in braces; backslashes stay.
fn split(text: &str, at: char) -> Vec<String> {
    let mut parts = vec![String::new()];
    let (mut escaped, mut depth) = (false, 0);
    for character in text.chars() {
        let plain = !escaped;
        escaped = plain && character == '\\';
        match character {
            '{' if plain => depth += 1,
            '}' if plain => depth -= 1,
            _ => {}
        }
        match parts.last_mut() {
            Some(part) if !(plain && depth == 0 && character == at) => part.push(character),
            _ => parts.push(String::new()),
        }
    }
    parts
}

fn unescaped(text: &str) -> String {
    let mut result = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let literal = if character == '\\' {
            characters.next()
        } else {
            Some(character)
        };
        result.extend(literal);
    }
    result
}

fn steps(path: &str) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    for part in split(path, '.') {
        let (name, indices) = part.split_once('[').unwrap_or((&part, ""));
        if name.is_empty() {
            return Err("the path contains an empty key".to_owned());
        }
        steps.push(Step::Key(unescaped(name)));
        for index in indices.split('[').filter(|index| !index.is_empty()) {
            let number = index.strip_suffix(']').and_then(|index| index.parse().ok());
            match number {
                Some(number) if number < INDEX_LIMIT => steps.push(Step::Index(number)),
                _ => return Err(format!("`[{index}` is not a valid list index")),
            }
        }
    }
    Ok(steps)
}

/// The place of a step below a value, which becomes a map or a list where it is none.
fn enter(value: &mut Value, step: Step) -> &mut Value {
    match step {
        Step::Key(key) => {
            if !value.is_object() {
                *value = Value::Object(Map::new());
            }
            &mut value[key]
        }
        Step::Index(index) => {
            if !value.is_array() {
                *value = Value::Array(Vec::new());
            }
            if let Value::Array(items) = value {
                let length = items.len().max(index + 1);
                items.resize(length, Value::Null);
            }
            &mut value[index]
        }
    }
}

fn typed(value: &str, text: bool) -> Value {
    let inside = value
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'));
    if let Some(inside) = inside {
        let items = split(inside, ',')
            .into_iter()
            .filter(|item| !item.is_empty());
        return items.map(|item| typed(&item, text)).collect();
    }
    let plain = unescaped(value);
    // `007` is a name, not a number.
    let number = plain
        .parse::<i64>()
        .ok()
        .filter(|number| number.to_string() == plain);
    match (plain.as_str(), number) {
        _ if text => Value::from(plain),
        ("true", _) => Value::from(true),
        ("false", _) => Value::from(false),
        ("null", _) => Value::Null,
        (_, Some(number)) => Value::from(number),
        _ => Value::from(plain),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn set_is_read_as_helm_reads_it() {
        let check = |given: &[&str], expected: Value| {
            let mut values = json!({"a": {"old": 1}});
            for one in given {
                set(&mut values, one, false).unwrap();
            }
            assert_eq!(values, expected, "{given:?}");
        };
        check(&["a.b=c"], json!({"a": {"old": 1, "b": "c"}}));
        check(
            &["a=1,b=007,c=true,d=null,e="],
            json!({"a": 1, "b": "007", "c": true, "d": null, "e": ""}),
        );
        check(
            &[r"a.x\.y/z=1\,2", "a.old=x=y"],
            json!({"a": {"old": "x=y", "x.y/z": "1,2"}}),
        );
        check(&["a={x,2}", "b={}"], json!({"a": ["x", 2], "b": []}));
        check(&["a[1].b=x"], json!({"a": [null, {"b": "x"}]}));
        let mut values = json!({});
        set(&mut values, "a=1,b={true}", true).unwrap();
        assert_eq!(values, json!({"a": "1", "b": ["true"]}));
    }

    #[test]
    fn what_is_not_written_as_it_should_be_is_refused() {
        let check = |given: &str, expected: &str| {
            let message = set(&mut json!({}), given, false).unwrap_err();
            assert_eq!(message, expected);
        };
        check("a.b", "`a.b` has no `=`");
        check("a..b=1", "the path contains an empty key");
        check("a[x]=1", "`[x]` is not a valid list index");
        check(
            "a[4000000000]=1",
            "`[4000000000]` is not a valid list index",
        );
    }

    #[test]
    fn values_lie_over_each_other() {
        let check = |base: Value, over: Value, expected: Value| {
            assert_eq!(settled(overlay(base, over)), expected);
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
