//! The resource reference, generated from the schemas that validate manifests.

#[cfg(test)]
pub(super) mod page;

use super::schema::{self, Shape};
use crate::Kind::{self, Gateway, GrpcRoute, HttpRoute, TcpRoute, TrafficPolicy};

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
    ("ExternalAuth", HttpRoute, "rules.filters.externalAuth"),
    ("RouteRetry", HttpRoute, "rules.retry"),
    ("SessionPersistence", HttpRoute, "rules.sessionPersistence"),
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

/// Describes a type in Markdown.
pub fn describe(shape: &Shape) -> String {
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

/// Returns the name of a shape that has a section of its own.
fn shared_name(shape: &Shape) -> Option<&'static str> {
    let found = shared().find(|(_, shared)| *shared == shape);
    found.map(|(name, _)| name)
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
