//! The fields of `AuthorizationPolicy`.

use super::{TARGET_REF, optional, required};
use crate::manifest::{
    format::StringFormat,
    schema::{Field, PORT, Shape},
};

pub(super) const SPEC: &[Field] = &[
    optional(
        "selector",
        Shape::Object(LABEL_SELECTOR),
        "all workloads in the namespace",
        "Selects workloads by label. Mutually exclusive with `targetRef`.",
    ),
    optional(
        "targetRef",
        Shape::Object(TARGET_REF),
        "all workloads in the namespace",
        "Selects the workloads behind a Service, on the Service's target ports.",
    ),
    optional(
        "action",
        Shape::Enum(&["Allow", "Deny"]),
        "`Allow`",
        "The action to take when a rule matches.",
    ),
    optional(
        "audit",
        Shape::Bool,
        "`false`",
        "Audit mode. Traffic that the policy would deny is allowed, counted and recorded in the access log.",
    ),
    optional(
        "rules",
        Shape::List(&Shape::Object(RULE), 0),
        "none (`Allow` allows nothing, `Deny` denies nothing)",
        "The policy matches if any rule matches. An empty rule (`{}`) matches everything.",
    ),
];

const LABEL_SELECTOR: &[Field] = &[required(
    "matchLabels",
    Shape::Map(StringFormat::LabelKey, StringFormat::LabelValue),
    "Labels that a workload must all have.",
)];

const RULE: &[Field] = &[
    optional(
        "from",
        Shape::List(&Shape::Object(SOURCE), 0),
        "any client, including plaintext clients",
        "The clients to match. Any one entry must match.",
    ),
    optional(
        "to",
        Shape::List(&Shape::Object(OPERATION), 0),
        "any operation",
        "The operations to match. Any one entry must match.",
    ),
];

const SOURCE: &[Field] = &[
    optional(
        "identities",
        Shape::List(&Shape::Text(StringFormat::IdentityPattern), 0),
        "any",
        "Client SPIFFE IDs, exact or with one trailing `*`.",
    ),
    optional(
        "namespaces",
        Shape::List(&Shape::Text(StringFormat::Label), 0),
        "any",
        "Namespaces of the client's identity.",
    ),
];

const OPERATION: &[Field] = &[
    optional(
        "ports",
        Shape::List(&PORT, 0),
        "all",
        "Ports of the workload, not of the Service.",
    ),
    optional(
        "methods",
        Shape::List(&Shape::Text(StringFormat::Method), 0),
        "all",
        "HTTP methods. On an opaque connection, a rule with methods or paths matches only in a `Deny` policy.",
    ),
    optional(
        "paths",
        Shape::List(&Shape::Text(StringFormat::PathPattern), 0),
        "all",
        "Request paths, exact or with one trailing `*`.",
    ),
];
