//! JSON Schema validation of chart values. Supports only the keywords that the charts use, which a
//! test enforces.

use cli_core::util::json::ValueExt;
use regex::Regex;
use serde_json::{Map, Value};

/// A schema violation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SchemaError {
    pub(super) path: String,
    pub(super) message: String,
}

/// Returns all violations of the schema.
pub(super) fn validate(schema: &Value, value: &Value) -> Vec<SchemaError> {
    let mut errors = Vec::new();
    walk(schema, value, "", &mut errors);
    errors
}

fn walk(schema: &Value, value: &Value, path: &str, errors: &mut Vec<SchemaError>) {
    let Value::Object(rules) = schema else {
        return;
    };
    let first_error = rules
        .iter()
        .find_map(|(rule, argument)| violation(rule, argument, value));
    if let Some(message) = first_error {
        errors.push(SchemaError {
            path: path.to_owned(),
            message: message + &description_suffix(rules),
        });
        return;
    }
    match value {
        Value::Object(map) => walk_fields(rules, map, path, errors),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let rule = rules.get("items").unwrap_or(&Value::Null);
                walk(rule, item, &format!("{path}[{index}]"), errors);
            }
        }
        _ => {}
    }
}

/// Returns the schema's description, formatted to follow an error message.
fn description_suffix(rules: &Map<String, Value>) -> String {
    let description = rules.get("description").and_then(Value::as_str);
    description
        .map(|description| format!(" ({description})"))
        .unwrap_or_default()
}

fn walk_fields(
    rules: &Map<String, Value>,
    map: &Map<String, Value>,
    path: &str,
    errors: &mut Vec<SchemaError>,
) {
    let empty = Map::new();
    let properties = rules
        .get("properties")
        .and_then(Value::as_object)
        .unwrap_or(&empty);
    for (key, value) in map {
        let path = if path.is_empty() {
            key.clone()
        } else {
            format!("{path}.{key}")
        };
        let rule = properties
            .get(key)
            .or_else(|| rules.get("additionalProperties"));
        match rule {
            Some(Value::Bool(false)) => {
                let names: Vec<&str> = properties.keys().map(String::as_str).collect();
                let names = names.join(", ");
                let message = format!(
                    "unknown value; valid keys are {names}{}",
                    description_suffix(rules)
                );
                errors.push(SchemaError { path, message });
            }
            Some(rule) => walk(rule, value, &path, errors),
            None => {}
        }
    }
}

/// Checks a value against one keyword. `walk` handles the keywords for nested values.
fn violation(rule: &str, argument: &Value, value: &Value) -> Option<String> {
    let fails = match rule {
        "type" => !types(argument).any(|name| has_type(name, value)),
        "enum" => !argument
            .as_array()
            .is_some_and(|allowed| allowed.iter().any(|item| json_eq(item, value))),
        "const" => !json_eq(argument, value),
        "pattern" => value.as_str().is_some_and(|text| {
            let pattern = argument
                .as_str()
                .and_then(|pattern| Regex::new(pattern).ok());
            pattern.is_some_and(|pattern| !pattern.is_match(text))
        }),
        "minLength" => value.as_str().is_some_and(|text| {
            (text.chars().count() as u64) < argument.as_u64().unwrap_or_default()
        }),
        "minimum" => value.as_f64() < argument.as_f64() && value.is_number(),
        "maximum" => value.as_f64() > argument.as_f64() && value.is_number(),
        "required" => value.is_object() && names(argument).any(|name| value.get(name).is_none()),
        "not" => validate(argument, value).is_empty(),
        _ => false,
    };
    fails.then(|| match rule {
        "type" => {
            let types: Vec<&str> = types(argument).collect();
            format!("{value} is not of type {}", types.join(" or "))
        }
        "enum" => {
            let allowed = argument.items();
            let allowed: Vec<String> = allowed.map(Value::to_string).collect();
            format!("{value} is not one of {}", allowed.join(", "))
        }
        "const" => format!("{value} must be {argument}"),
        "pattern" => format!("{value} does not match the pattern {}", argument.text()),
        "minLength" => "the value is empty or too short".to_owned(),
        "minimum" => format!("{value} is less than the minimum of {argument}"),
        "maximum" => format!("{value} is greater than the maximum of {argument}"),
        "required" => {
            let missing = names(argument).filter(|name| value.get(name).is_none());
            format!(
                "missing required value: {}",
                missing.collect::<Vec<_>>().join(", ")
            )
        }
        _ => {
            let conflicting: Vec<&str> = names(&argument["required"]).collect();
            format!(
                "these values cannot be combined: {}",
                conflicting.join(", ")
            )
        }
    })
}

fn names(list: &Value) -> impl Iterator<Item = &str> {
    list.items().filter_map(Value::as_str)
}

fn types(argument: &Value) -> impl Iterator<Item = &str> {
    argument.as_str().into_iter().chain(names(argument))
}

fn has_type(name: &str, value: &Value) -> bool {
    match name {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "null" => value.is_null(),
        _ => false,
    }
}

/// Compares numbers by value, so that 3 equals 3.0.
fn json_eq(a: &Value, b: &Value) -> bool {
    a == b || (a.is_number() && a.as_f64() == b.as_f64())
}

#[cfg(test)]
pub(super) const SUPPORTED_KEYWORDS: [&str; 18] = [
    "$schema",
    "title",
    "description",
    "type",
    "enum",
    "const",
    "pattern",
    "minLength",
    "minimum",
    "maximum",
    "required",
    "not",
    "properties",
    "additionalProperties",
    "items",
    "default",
    "examples",
    "$comment",
];
