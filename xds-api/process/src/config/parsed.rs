//! The getters that validate a value by its type or its range.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use xds_api::yaml::Node;

use super::field::Field;
use super::keyword::Keyword;
use super::reader::FieldReader;

impl FieldReader {
    /// Reads `true` or `false`.
    pub fn boolean(&mut self, name: &str) -> Option<bool> {
        let field = self.take(name)?;
        let value = field
            .value
            .boolean()
            .ok_or(field.errors.wording.not_boolean);
        Some(field.convert(value)?.value)
    }

    /// Reads a string and parses it as `T`.
    pub fn string<T: FromStr<Err: Display>>(&mut self, name: &str) -> Option<T> {
        parse_string(&self.take(name)?, str::parse)
    }

    /// Reads an enum by the serde name of a variant.
    pub fn keyword<T: DeserializeOwned>(&mut self, name: &str) -> Option<T> {
        self.string(name).map(|Keyword(value)| value)
    }

    /// Like `keyword`, but accepts `off`, which YAML 1.1 parses as a boolean.
    pub fn keyword_or_off<T: DeserializeOwned>(&mut self, name: &str) -> Option<T> {
        let field = self.take(name)?;
        let keyword = match field.value.boolean() {
            Some(false) => parse_text(&field, "off", str::parse),
            _ => parse_string(&field, str::parse),
        };
        keyword.map(|Keyword(value)| value)
    }

    /// Reads a list of strings, or a single string.
    pub fn strings<T: FromStr<Err: Display>>(&mut self, name: &str) -> Option<Vec<T>> {
        let field = self.take(name)?;
        let is_single = field.value.to_json().is_string();
        one_or_many(&field, is_single, |item| parse_string(item, str::parse))
    }

    /// Like `strings`, but also accepts unsigned integers.
    pub fn strings_or_numbers<T: FromStr<Err: Display>>(&mut self, name: &str) -> Option<Vec<T>> {
        let field = self.take(name)?;
        let value = field.value.to_json();
        one_or_many(
            &field,
            value.is_string() || value.is_u64(),
            |item| match item.value.to_json().as_u64() {
                Some(number) => parse_text(item, &number.to_string(), str::parse),
                None => parse_string(item, str::parse),
            },
        )
    }

    /// Reads a mapping of strings with arbitrary keys.
    pub fn labels(&mut self, name: &str) -> Vec<(String, String)> {
        let entries = self.mapping(name).take_all().into_iter();
        entries
            .filter_map(|(key, field)| Some((key, parse_string(&field, String::from_str)?)))
            .collect()
    }

    /// Reads an integer within `range`.
    pub fn number<T>(&mut self, name: &str, range: RangeInclusive<T>) -> Option<T>
    where
        T: TryFrom<u64> + PartialOrd + Display,
    {
        let field = self.take(name)?;
        let value = field.value.to_json();
        let number = value.as_u64().and_then(|number| number.try_into().ok());
        let number = number.filter(|number| range.contains(number));
        if number.is_none() {
            let (low, high) = range.into_inner();
            field.reject(format!("{value}: must be an integer from {low} to {high}"));
        }
        number
    }

    /// Reads a duration such as `500ms`, `5s` or `2m` within `range`.
    pub fn duration(&mut self, name: &str, range: RangeInclusive<Duration>) -> Option<Duration> {
        let field = self.take(name)?;
        let duration = parse_string(&field, xds_api::duration::parse)?;
        if range.contains(&duration) {
            return Some(duration);
        }
        let (low, high) = range.into_inner();
        field.reject(format!(
            "{duration:?}: must be between {low:?} and {high:?}"
        ));
        None
    }
}

/// Parses a single value as a list of one, or else each item of a list.
fn one_or_many<T>(
    field: &Field<Node>,
    is_single: bool,
    parse: impl Fn(&Field<Node>) -> Option<T>,
) -> Option<Vec<T>> {
    if is_single {
        return parse(field).map(|value| vec![value]);
    }
    Some(field.items()?.iter().filter_map(parse).collect())
}

/// Parses a field that must be a string.
fn parse_string<T, E: Display>(
    field: &Field<Node>,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Option<T> {
    let Value::String(text) = field.value.to_json() else {
        field.reject(format!(
            "{}; put it in quotes",
            field.wrong_type("a string")
        ));
        return None;
    };
    parse_text(field, &text, parse)
}

/// Parses `text`, which stands for the field's value.
fn parse_text<T, E: Display>(
    field: &Field<Node>,
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Option<T> {
    parse(text)
        .map_err(|error| field.reject(format!("{text:?}: {error}")))
        .ok()
}
