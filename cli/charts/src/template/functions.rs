//! The Go, Sprig and Helm functions that the charts use, other than `include`, `and` and `or`.

use std::cmp::Ordering;

use cli_core::util::yaml::to_yaml_text;
use serde_json::Value;

use super::limits::MAX_WORK;

/// Evaluates a value as a condition: null, zero and empty values are false.
pub(super) fn is_truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// Formats a value for printing. Rejects lists and maps, which Go prints in a form that is not
/// YAML.
pub(super) fn to_text(value: &Value) -> Result<String, String> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        Value::Array(_) => Err("cannot print a list; convert it with `toYaml`".to_owned()),
        Value::Object(_) => Err("cannot print a map; convert it with `toYaml`".to_owned()),
    }
}

pub(super) fn call(name: &str, arguments: &[Value]) -> Result<Value, String> {
    Ok(match (name, arguments) {
        ("not", [value]) => Value::from(!is_truthy(value)),
        ("eq", [first, rest @ ..]) if !rest.is_empty() => {
            let mut found = false;
            for right in rest {
                found |= compare(first, right)?.is_eq();
            }
            Value::from(found)
        }
        ("ne", [left, right]) => Value::from(compare(left, right)?.is_ne()),
        ("lt", [left, right]) => Value::from(compare(left, right)?.is_lt()),
        ("gt", [left, right]) => Value::from(compare(left, right)?.is_gt()),
        ("default", [default, value]) => if is_truthy(value) { value } else { default }.clone(),
        ("add", [left, right]) => Value::from(as_integer(left).saturating_add(as_integer(right))),
        ("int", [value]) => Value::from(as_integer(value)),
        ("printf", [Value::String(format), values @ ..]) => Value::from(printf(format, values)?),
        ("quote", [Value::Null]) => Value::from(""),
        ("quote", [value]) => Value::from(quote(value)?),
        ("base", [Value::String(path)]) => Value::from(base(path)),
        ("trimSuffix", [Value::String(suffix), Value::String(text)]) => {
            Value::from(text.strip_suffix(suffix.as_str()).unwrap_or(text.as_str()))
        }
        ("toYaml", [value]) => Value::from(to_yaml(value)?),
        ("indent", [width, value]) => Value::from(indent(&to_text(value)?, as_integer(width))?),
        ("nindent", [width, value]) => Value::from(format!(
            "\n{}",
            indent(&to_text(value)?, as_integer(width))?
        )),
        (
            "not" | "eq" | "ne" | "lt" | "gt" | "default" | "add" | "int" | "printf" | "quote"
            | "toYaml" | "indent" | "nindent" | "base" | "trimSuffix",
            _,
        ) => {
            let count = arguments.len();
            return Err(format!("invalid arguments for `{name}` ({count} given)"));
        }
        ("fail", [Value::String(message)]) => return Err(message.clone()),
        _ => return Err(format!("unsupported function `{name}`")),
    })
}

/// Returns the last element of a path, as Go's `path.Base` does.
fn base(path: &str) -> &str {
    let fallback = if path.is_empty() { "." } else { "/" };
    let last = path.rsplit('/').find(|element| !element.is_empty());
    last.unwrap_or(fallback)
}

/// Indents every line, including empty ones, as Sprig does.
fn indent(text: &str, width: i64) -> Result<String, String> {
    let width = usize::try_from(width).unwrap_or_default();
    if width.saturating_mul(text.split('\n').count()) > MAX_WORK {
        return Err(format!("an indentation of {width} is too wide"));
    }
    let pad = " ".repeat(width);
    Ok(format!("{pad}{}", text.replace('\n', &format!("\n{pad}"))))
}

fn quote(value: &Value) -> Result<String, String> {
    Ok(Value::from(to_text(value)?).to_string())
}

fn compare(left: &Value, right: &Value) -> Result<Ordering, String> {
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => left.as_f64().partial_cmp(&right.as_f64()),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        _ => None,
    };
    order.ok_or_else(|| format!("{left} and {right} cannot be compared"))
}

/// Converts a value to an integer. As in Sprig, a non-numeric value is 0.
fn as_integer(value: &Value) -> i64 {
    match value {
        Value::Number(number) => number.as_i64().unwrap_or_default(),
        Value::String(text) => text.parse().unwrap_or_default(),
        Value::Bool(value) => i64::from(*value),
        _ => 0,
    }
}

fn printf(format: &str, values: &[Value]) -> Result<String, String> {
    let mut result = String::new();
    let mut values = values.iter();
    let mut rest = format;
    while let Some((before, after)) = rest.split_once('%') {
        result.push_str(before);
        let mut after = after.chars();
        let verb = after.next().unwrap_or_default();
        rest = after.as_str();
        if verb == '%' {
            result.push('%');
            continue;
        }
        let missing = || format!("too few arguments for format `{format}`");
        let value = values.next().ok_or_else(missing)?;
        match verb {
            's' | 'd' | 'v' => result.push_str(&to_text(value)?),
            'q' => result.push_str(&quote(value)?),
            _ => return Err(format!("unsupported format verb `%{verb}`")),
        }
    }
    result.push_str(rest);
    match values.next() {
        None => Ok(result),
        Some(_) => Err(format!("too many arguments for format `{format}`")),
    }
}

fn to_yaml(value: &Value) -> Result<String, String> {
    let text = to_yaml_text(&sorted(value)).map_err(|error| error.to_string())?;
    Ok(text.trim_end_matches('\n').to_owned())
}

/// Sorts map keys recursively, as Go does on output. JSON maps may preserve insertion order.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(sorted).collect(),
        Value::Object(map) => {
            let mut entries: Vec<_> = map.iter().collect();
            entries.sort_by_key(|(key, _)| *key);
            let entries = entries.into_iter();
            let entries = entries.map(|(key, value)| (key.clone(), sorted(value)));
            Value::Object(entries.collect())
        }
        scalar => scalar.clone(),
    }
}
