//! The syntax of Helm's `--set`, `--set-string` and `--set-json`.

use serde_json::{Map, Value};

use super::overlay;

/// The maximum list length. It bounds the memory that `a[4000000000]=x` takes.
const INDEX_LIMIT: usize = 1000;
/// The maximum number of keys and indices in a path, as in Helm. It bounds recursion.
const DEPTH_LIMIT: usize = 30;

/// The notation of the values in an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    /// Booleans, integers and `null` are recognized. Everything else is a string.
    Typed,
    /// Every value is a string.
    Text,
    /// Every value is JSON.
    Json,
}

#[derive(Debug)]
enum Step {
    Key(String),
    Index(usize),
}

/// Applies an argument such as `a.b[0]=c,d={e,f}`. Errors quote paths but no values.
pub(super) fn apply(values: &mut Value, argument: &str, notation: Notation) -> Result<(), String> {
    if notation == Notation::Json && argument.trim_start().starts_with('{') {
        let object =
            serde_json::from_str(argument).map_err(|error| format!("invalid JSON: {error}"))?;
        *values = overlay(values.take(), object);
        return Ok(());
    }
    let mut scanner = Scanner { rest: argument };
    while !scanner.rest.is_empty() {
        let start = scanner.rest;
        let path = scanner.path()?;
        let name = start[..start.len() - scanner.rest.len()].trim_end_matches('=');
        let value = scanner.value(notation);
        let value = value.map_err(|reason| format!("the value of `{name}` {reason}"))?;
        *path.into_iter().fold(&mut *values, enter) = value;
    }
    Ok(())
}

struct Scanner<'a> {
    rest: &'a str,
}

impl Scanner<'_> {
    /// Consumes a path and its `=`.
    fn path(&mut self) -> Result<Vec<Step>, String> {
        let start = self.rest;
        let mut path = Vec::new();
        loop {
            let (key, mut stop) = self.until(&['=', '.', '[', ',']);
            if key.is_empty() {
                return Err("the path contains an empty key".to_owned());
            }
            path.push(Step::Key(key));
            while stop == Some('[') {
                path.push(self.index()?);
                stop = ['=', '.', '['].into_iter().find(|next| self.eat(*next));
            }
            match stop {
                _ if path.len() > DEPTH_LIMIT => {
                    return Err(format!("the path has more than {DEPTH_LIMIT} levels"));
                }
                Some('=') => return Ok(path),
                Some('.') => {}
                _ => {
                    let read = start[..start.len() - self.rest.len()].trim_end_matches(',');
                    return Err(format!("`{read}` has no `=`"));
                }
            }
        }
    }

    fn index(&mut self) -> Result<Step, String> {
        match self.until(&[']', '=']) {
            (digits, Some(']')) => match digits.parse() {
                Ok(index) if index < INDEX_LIMIT => Ok(Step::Index(index)),
                _ => Err(format!("`[{digits}]` is not a valid list index")),
            },
            _ => Err("a list index has no closing `]`".to_owned()),
        }
    }

    /// Consumes a value and the following comma. A brace is special only as the first character.
    fn value(&mut self, notation: Notation) -> Result<Value, String> {
        let value = if notation == Notation::Json {
            self.json()?
        } else if self.eat('{') {
            self.list(notation)?
        } else {
            return Ok(scalar(self.until(&[',']).0, notation));
        };
        if self.eat(',') || self.rest.is_empty() {
            Ok(value)
        } else {
            Err("is followed by more text; expected a comma".to_owned())
        }
    }

    fn list(&mut self, notation: Notation) -> Result<Value, String> {
        let mut items = Vec::new();
        let mut is_closed = self.eat('}');
        while !is_closed {
            let (item, stop) = self.until(&[',', '}']);
            is_closed = stop.ok_or("starts a list that has no closing `}`")? == '}';
            items.push(scalar(item, notation));
        }
        Ok(items.into())
    }

    fn json(&mut self) -> Result<Value, String> {
        self.rest = self.rest.trim_start();
        if self.rest.is_empty() || self.rest.starts_with(',') {
            return Ok(Value::Null);
        }
        let mut stream = serde_json::Deserializer::from_str(self.rest).into_iter();
        let value = stream.next().unwrap_or(Ok(Value::Null));
        let value = value.map_err(|error| format!("is not valid JSON: {error}"))?;
        self.rest = self.rest[stream.byte_offset()..].trim_start();
        Ok(value)
    }

    /// Consumes text through the first unescaped stop. Returns the unescaped text and the stop.
    fn until(&mut self, stops: &[char]) -> (String, Option<char>) {
        let mut text = String::new();
        let mut characters = self.rest.chars();
        let stop = loop {
            match characters.next() {
                Some('\\') => text.extend(characters.next()),
                Some(character) if !stops.contains(&character) => text.push(character),
                stop => break stop,
            }
        };
        self.rest = characters.as_str();
        (text, stop)
    }

    fn eat(&mut self, expected: char) -> bool {
        let rest = self.rest.strip_prefix(expected);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }
}

fn scalar(text: String, notation: Notation) -> Value {
    match text.to_ascii_lowercase().as_str() {
        _ if notation == Notation::Text => text.into(),
        "true" => true.into(),
        "false" => false.into(),
        "null" => Value::Null,
        // `007` is a name, not a number.
        digits if digits.starts_with('0') && digits != "0" => text.into(),
        digits => digits
            .parse::<i64>()
            .map_or_else(|_| text.into(), Value::from),
    }
}

/// Returns the child at `step`, after converting the value to a map or a list if necessary.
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

#[cfg(test)]
mod tests;
