//! The page `docs/reference/resources.md`, which a test generates.

use std::fmt::Write;

use super::{describe, link, shared, shared_name};
use crate::Kind;
use crate::manifest::schema::{self, Field, Presence, Shape};

/// Generates `docs/reference/resources.md`.
pub(crate) fn markdown() -> String {
    let mut text = String::from(HEADER);
    for kind in Kind::ALL {
        append(&mut text, format_args!("- {}\n", link(kind.name())));
    }
    text.push_str(METADATA);
    table(&mut text, "metadata.", schema::METADATA.fields());
    for kind in Kind::ALL {
        let (name, version) = (kind.name(), kind.api_version());
        let about = wrap(schema::description(kind));
        append(
            &mut text,
            format_args!("\n## {name}\n\n`apiVersion: {version}`, `kind: {name}`\n\n{about}\n"),
        );
        let fields = schema::spec(kind).fields();
        if !fields.is_empty() {
            table(&mut text, &format!("{}.", kind.body_field()), fields);
        }
    }
    text.push_str(SHARED_TYPES);
    for (name, shape) in shared() {
        append(&mut text, format_args!("\n### {name}\n"));
        table(&mut text, "", shape.fields());
    }
    text
}

const HEADER: &str = "\
<!-- Generated from controller/resources/src/kinds. Do not edit; run the tests with UPDATE_DOCS=1. -->

# Resource reference

This page lists every kind of resource that `maille apply -f` accepts, with all of its fields. See
[Routing](routing.md) for how routes attach, match and merge, and
[Client support](client-support.md) for the differences in Envoy and proxyless gRPC.

[Input files](input-files.md) describes the accepted formats, the syntax of durations, and how
manifests written for Kubernetes are read.

";

const METADATA: &str = "
## Metadata

Every resource has these fields.
";

const SHARED_TYPES: &str = "
## Shared types

The resources above refer to these types. Field names are relative to the field that has the type.
";

/// The width of prose in the docs.
const COLUMNS: usize = 100;

fn table(text: &mut String, prefix: &str, fields: &[Field]) {
    text.push_str("\n| Field | Type | Default | Description |\n|---|---|---|---|\n");
    rows(text, prefix, fields);
}

fn rows(text: &mut String, prefix: &str, mut fields: &[Field]) {
    if let Some((name, count)) = extended_type(fields) {
        let base = link(name);
        append(
            text,
            format_args!("| `{prefix}*` | | | All fields of {base}. |\n"),
        );
        fields = &fields[count..];
    }
    for field in fields {
        let path = format!("{prefix}{}", field.name);
        let default = match &field.presence {
            Presence::Required => "**required**",
            Presence::Optional(default) => default,
        };
        append(
            text,
            format_args!(
                "| `{path}` | {} | {default} | {} |\n",
                describe(&field.shape),
                field.doc
            ),
        );
        children(text, &path, &field.shape);
    }
}

fn children(text: &mut String, path: &str, shape: &Shape) {
    if let Shape::List(item, _) = shape {
        children(text, &format!("{path}[]"), item);
    } else if shared_name(shape).is_none() {
        rows(text, &format!("{path}."), shape.fields());
    }
}

/// Returns the name and field count of the largest shared type to which `fields` only adds.
fn extended_type(fields: &[Field]) -> Option<(&'static str, usize)> {
    shared()
        .map(|(name, shape)| (name, shape.fields()))
        .filter(|(_, base)| base.len() < fields.len() && fields.starts_with(base))
        .map(|(name, base)| (name, base.len()))
        .max_by_key(|(_, count)| *count)
}

/// Breaks a paragraph into lines of at most `COLUMNS` bytes.
fn wrap(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn append(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments)
        .expect("writing to a String cannot fail");
}
