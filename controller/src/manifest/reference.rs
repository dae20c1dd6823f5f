//! The resource reference, generated from the schemas that validate manifests.

use std::fmt::Write;

use super::schema::{self, Field, Presence, Shape};
use crate::model::Kind::{self, Gateway, GrpcRoute, HttpRoute, TcpRoute, TrafficPolicy};

/// The types that have a section of their own, as a heading and one field that has the type. Any
/// other type is described wherever it occurs.
#[rustfmt::skip]
const SHARED: &[(&str, Kind, &str)] = &[
    ("ParentRef", HttpRoute, "parentRefs"),
    ("ServiceRef", HttpRoute, "rules.filters.requestMirror.backendRef"),
    ("BackendRef", TcpRoute, "rules.backendRefs"),
    ("ConnectionRule", TcpRoute, "rules"),
    ("HeaderMatch", HttpRoute, "rules.matches.headers"),
    ("HTTPRouteFilter", HttpRoute, "rules.filters"),
    ("GRPCRouteFilter", GrpcRoute, "rules.filters"),
    ("HeaderModifier", HttpRoute, "rules.filters.requestHeaderModifier"),
    ("Header", HttpRoute, "rules.filters.requestHeaderModifier.set"),
    ("RequestRedirect", HttpRoute, "rules.filters.requestRedirect"),
    ("URLRewrite", HttpRoute, "rules.filters.urlRewrite"),
    ("PathModifier", HttpRoute, "rules.filters.urlRewrite.path"),
    ("RequestMirror", HttpRoute, "rules.filters.requestMirror"),
    ("Fraction", HttpRoute, "rules.filters.requestMirror.fraction"),
    ("CORS", HttpRoute, "rules.filters.cors"),
    ("Listener", Gateway, "listeners"),
    ("CertificateRef", Gateway, "listeners.tls.certificateRefs"),
    ("AllowedNamespaces", Gateway, "allowedListeners.namespaces"),
    ("TargetRef", TrafficPolicy, "targetRef"),
    ("Balancer", TrafficPolicy, "balancer"),
    ("Retries", TrafficPolicy, "retries"),
    ("Ejection", TrafficPolicy, "ejection"),
    ("Limits", TrafficPolicy, "limits"),
];

fn shared() -> impl Iterator<Item = (&'static str, &'static Shape)> {
    SHARED
        .iter()
        .map(|(name, kind, path)| (*name, schema::spec(*kind).at(path)))
}

/// Generates `docs/reference/resources.md`.
pub fn markdown() -> String {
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
<!-- Generated from controller/src/model/kinds. Do not edit; run the tests with UPDATE_DOCS=1. -->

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

/// Returns the name of a shape that has a section of its own.
fn shared_name(shape: &Shape) -> Option<&'static str> {
    let found = shared().find(|(_, shared)| *shared == shape);
    found.map(|(name, _)| name)
}

/// Returns the name and field count of the largest shared type to which `fields` only adds.
fn extended_type(fields: &[Field]) -> Option<(&'static str, usize)> {
    shared()
        .map(|(name, shape)| (name, shape.fields()))
        .filter(|(_, base)| base.len() < fields.len() && fields.starts_with(base))
        .map(|(name, base)| (name, base.len()))
        .max_by_key(|(_, count)| *count)
}

/// Describes a type in Markdown.
pub(crate) fn describe(shape: &Shape) -> String {
    match shape {
        Shape::Object(_) | Shape::Tagged(..) => {
            shared_name(shape).map_or_else(|| "object".to_owned(), link)
        }
        Shape::List(item, _) => format!("list of {}", describe(item)),
        Shape::Map(keys, values) => format!("map of {} to {}", keys.describe(), values.describe()),
        Shape::Text(format) => format.describe().to_owned(),
        Shape::Bool => "boolean".to_owned(),
        Shape::Integer(1, 65_535) => "port".to_owned(),
        Shape::Integer(min, max) => format!("integer, {min} to {max}"),
        Shape::Enum(words) => quoted(words),
        Shape::Duration => "duration".to_owned(),
        Shape::PortRef => "port or port name".to_owned(),
        Shape::RetryOn(words) => format!("{}, or a status code (400 to 599)", quoted(words)),
    }
}

fn link(heading: &str) -> String {
    format!("[{heading}](#{})", heading.to_lowercase())
}

fn quoted(words: &[String]) -> String {
    let words = words.iter().map(|word| {
        if word.is_empty() {
            "`\"\"`".to_owned()
        } else {
            format!("`{word}`")
        }
    });
    words.collect::<Vec<_>>().join(", ")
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
