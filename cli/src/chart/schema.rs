//! Checks values against a JSON schema: as much of it as the charts' schemas use, which a test makes sure of.

use regex::Regex;
use serde_json::{Map, Value};

/// A value that is not what the schema asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) path: String,
    pub(super) message: String,
}

/// Everything that is wrong with a value.
pub(super) fn check(schema: &Value, value: &Value) -> Vec<Problem> {
    let mut problems = Vec::new();
    walk(schema, value, "", &mut problems);
    problems
}

fn walk(schema: &Value, value: &Value, path: &str, problems: &mut Vec<Problem>) {
    let Value::Object(rules) = schema else {
        return;
    };
    let wrong = rules
        .iter()
        .find_map(|(rule, asked)| broken(rule, asked, value));
    if let Some(message) = wrong {
        problems.push(Problem {
            path: path.to_owned(),
            message: message + &why(rules),
        });
        return;
    }
    match value {
        Value::Object(map) => fields(rules, map, path, problems),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let rule = rules.get("items").unwrap_or(&Value::Null);
                walk(rule, item, &format!("{path}[{index}]"), problems);
            }
        }
        _ => {}
    }
}

/// What a schema says of itself, to follow a complaint.
fn why(rules: &Map<String, Value>) -> String {
    let why = rules.get("description").and_then(Value::as_str);
    why.map(|why| format!(" ({why})")).unwrap_or_default()
}

fn fields(
    rules: &Map<String, Value>,
    map: &Map<String, Value>,
    path: &str,
    problems: &mut Vec<Problem>,
) {
    let none = Map::new();
    let known = rules
        .get("properties")
        .and_then(Value::as_object)
        .unwrap_or(&none);
    for (key, value) in map {
        let path = if path.is_empty() {
            key.clone()
        } else {
            format!("{path}.{key}")
        };
        let rule = known.get(key).or_else(|| rules.get("additionalProperties"));
        match rule {
            Some(Value::Bool(false)) => {
                let names: Vec<&str> = known.keys().map(String::as_str).collect();
                let names = names.join(", ");
                let message = format!("unknown value; valid keys are {names}{}", why(rules));
                problems.push(Problem { path, message });
            }
            Some(rule) => walk(rule, value, &path, problems),
            None => {}
        }
    }
}

/// What is wrong with a value by one rule. Rules about what is inside are `walk`'s.
fn broken(rule: &str, asked: &Value, value: &Value) -> Option<String> {
    let fails = match rule {
        "type" => !types(asked).any(|name| is(name, value)),
        "enum" => !asked
            .as_array()
            .is_some_and(|all| all.iter().any(|one| same(one, value))),
        "const" => !same(asked, value),
        "pattern" => value.as_str().is_some_and(|text| {
            let pattern = asked.as_str().and_then(|pattern| Regex::new(pattern).ok());
            pattern.is_some_and(|pattern| !pattern.is_match(text))
        }),
        "minLength" => value
            .as_str()
            .is_some_and(|text| (text.chars().count() as u64) < asked.as_u64().unwrap_or_default()),
        "minimum" => value.as_f64() < asked.as_f64() && value.is_number(),
        "maximum" => value.as_f64() > asked.as_f64() && value.is_number(),
        "required" => value.is_object() && names(asked).any(|name| value.get(name).is_none()),
        "not" => check(asked, value).is_empty(),
        _ => false,
    };
    fails.then(|| match rule {
        "type" => {
            let types: Vec<&str> = types(asked).collect();
            format!("{value} is not of type {}", types.join(" or "))
        }
        "enum" => {
            let all = asked.as_array().into_iter().flatten();
            let all: Vec<String> = all.map(Value::to_string).collect();
            format!("{value} is not one of {}", all.join(", "))
        }
        "const" => format!("{value} must be {asked}"),
        "pattern" => format!(
            "{value} does not match the pattern {}",
            asked.as_str().unwrap_or_default()
        ),
        "minLength" => "the value is empty or too short".to_owned(),
        "minimum" => format!("{value} is less than the minimum of {asked}"),
        "maximum" => format!("{value} is greater than the maximum of {asked}"),
        "required" => {
            let missing = names(asked).filter(|name| value.get(name).is_none());
            format!(
                "missing required value: {}",
                missing.collect::<Vec<_>>().join(", ")
            )
        }
        _ => {
            let together: Vec<&str> = names(&asked["required"]).collect();
            format!("these values cannot be combined: {}", together.join(", "))
        }
    })
}

fn names(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

fn types(asked: &Value) -> impl Iterator<Item = &str> {
    asked.as_str().into_iter().chain(names(asked))
}

fn is(name: &str, value: &Value) -> bool {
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

/// 3 and 3.0 are one number.
fn same(one: &Value, other: &Value) -> bool {
    one == other || (one.is_number() && one.as_f64() == other.as_f64())
}

#[cfg(test)]
pub(super) const KNOWN: [&str; 18] = [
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
