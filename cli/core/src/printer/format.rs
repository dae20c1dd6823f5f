//! The values of `--output`.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Command};

use super::jsonpath::JsonPathTemplate;

/// An output format.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Format {
    /// A human-readable table.
    #[default]
    Table,
    /// A table with additional columns.
    Wide,
    /// One JSON value.
    Json,
    /// YAML.
    Yaml,
    /// One `kind/name` for each object.
    Name,
    /// Parts of the JSON value.
    JsonPath(&'static JsonPathTemplate),
}

/// The formats that take no argument, each with its name and its help.
const FORMATS: [(Format, &str, &str); 5] = [
    (Format::Table, "table", "A human-readable table"),
    (Format::Wide, "wide", "A table with additional columns"),
    (Format::Json, "json", "One JSON value"),
    (Format::Yaml, "yaml", "One YAML document"),
    (Format::Name, "name", "One KIND/NAME for each object"),
];
const JSONPATH: &str = "jsonpath=";

/// The parser of `--output`. It also lists the formats for the help and for completion.
#[derive(Clone, Copy, Debug)]
pub struct FormatParser;

impl TypedValueParser for FormatParser {
    type Value = Format;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Format, clap::Error> {
        parse.parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let plain = FORMATS.map(|(_, name, help)| PossibleValue::new(name).help(help));
        let help = "A kubectl JSONPath template, such as jsonpath='{.items[*].metadata.name}'";
        let template = PossibleValue::new(JSONPATH).help(help);
        Some(Box::new(plain.into_iter().chain([template])))
    }
}

fn parse(text: &str) -> Result<Format, String> {
    if let Some(template) = text.strip_prefix(JSONPATH) {
        // The process needs its one template until it exits. Leaking it keeps `Format` `Copy`.
        return Ok(Format::JsonPath(Box::leak(Box::new(template.parse()?))));
    }
    match FORMATS.iter().find(|(_, name, _)| *name == text) {
        Some((format, ..)) => Ok(*format),
        None => {
            let names = FORMATS.map(|(_, name, _)| name).join(", ");
            Err(format!("use {names} or {JSONPATH}TEMPLATE"))
        }
    }
}

/// Formats an object's name as kubectl does: `service/web`, `trafficpolicy.maille.dev/web`.
pub(super) fn qualified_name(kind: &str, name: &str) -> String {
    let group = match kind {
        "Service" => "",
        route if route.ends_with("Route") => ".gateway.networking.k8s.io",
        _ => ".maille.dev",
    };
    format!("{}{group}/{name}", kind.to_lowercase())
}
