//! The fields of `TCPRoute`.

use super::{
    http_route::{BACKEND_PORT, GROUP, KIND, NAME, NAMESPACE, PARENT_REF, WEIGHT},
    optional, required,
};
use crate::manifest::{
    format::StringFormat,
    schema::{Field, Shape},
};

pub(super) const SPEC: &[Field] = &[
    required(
        "parentRefs",
        Shape::List(&Shape::Object(PARENT_REF), 1),
        "The Services whose connections are routed. List each Service or port only once.",
    ),
    required(
        "rules",
        Shape::List(&Shape::Object(RULE), 1),
        "The routing rules. Exactly one is allowed.",
    ),
];

pub(super) const RULE: &[Field] = &[
    optional(
        "name",
        Shape::Text(StringFormat::Subdomain),
        "none",
        "The name of the rule.",
    ),
    optional(
        "backendRefs",
        Shape::List(&Shape::Object(BACKEND_REF), 0),
        "none (connections are rejected)",
        "The backends that receive the connections, split by weight.",
    ),
];

pub(super) const BACKEND_REF: &[Field] = &[GROUP, KIND, NAME, NAMESPACE, BACKEND_PORT, WEIGHT];
