//! The getters that return a [`Field`], whose value the caller validates.

use std::collections::BTreeMap;

use serde_json::Value;
use xds_api::yaml::Node;

use super::field::Field;
use super::reader::FieldReader;

const NOT_TEXT: &str = "must be a non-empty string";

impl FieldReader {
    /// Reads a non-empty string. An unsigned integer counts as one.
    pub fn text(&mut self, name: &str) -> Option<Field<String>> {
        text(&self.take(name)?)
    }

    /// Like `text`, but reports an absent field with `hint`.
    pub fn required(&mut self, name: &str, hint: &str) -> Option<Field<String>> {
        let field = self.remove(name);
        if field.value.is_null() {
            field.reject(format!("is missing: {hint}"));
            return None;
        }
        text(&field)
    }

    /// Like `text`, and converts the value. Reports the error if `parse` fails.
    pub fn parse<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        self.text(name)?.parse(parse)
    }

    /// Reads a list of non-empty strings.
    pub fn texts(&mut self, name: &str) -> Option<Field<Vec<String>>> {
        let list = self.take(name)?;
        let mut texts = Vec::new();
        for item in list.items()? {
            match item.value.to_json() {
                Value::String(text) if !text.trim().is_empty() => texts.push(text),
                _ => item.reject(NOT_TEXT),
            }
        }
        Some(list.with(texts))
    }

    /// Reads a mapping with arbitrary keys. Integers and booleans are converted to strings.
    pub fn text_map(&mut self, name: &str) -> BTreeMap<String, String> {
        let mut texts = BTreeMap::new();
        for (key, field) in self.mapping(name).take_all() {
            let text = match field.value.to_json() {
                Value::String(text) => text,
                Value::Number(number) if number.is_u64() => number.to_string(),
                Value::Bool(flag) => flag.to_string(),
                _ => {
                    field.reject("must be a string");
                    continue;
                }
            };
            texts.insert(key, text);
        }
        texts
    }

    /// Reads an unsigned integer.
    pub fn unsigned(&mut self, name: &str) -> Option<Field<u64>> {
        let field = self.take(name)?;
        let number = field.value.to_json().as_u64();
        field.convert(number.ok_or("must be an integer, 0 or more"))
    }
}

fn text(field: &Field<Node>) -> Option<Field<String>> {
    field.convert(match field.value.to_json() {
        Value::String(text) if !text.trim().is_empty() => Ok(text),
        Value::Number(number) if number.is_u64() => Ok(number.to_string()),
        // Without quotes, `off` and `no` are booleans, and `1.5` is a number.
        Value::Bool(_) | Value::Number(_) => Err("must be a string; put it in quotes"),
        _ => Err(NOT_TEXT),
    })
}
