//! The fields of `GRPCRoute`.

use super::{
    http_route::{
        HEADER_MATCH, HEADER_MODIFIER, MATCH_TYPE, MIRROR_FIELD, PARENT_REF, backend_ref,
    },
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
        "The Services whose calls are routed. List each Service or port only once.",
    ),
    required(
        "rules",
        Shape::List(&Shape::Object(RULE), 1),
        "The routing rules.",
    ),
];

const RULE: &[Field] = &[
    optional(
        "name",
        Shape::Text(StringFormat::Subdomain),
        "none",
        "The name of the rule, also used in metrics.",
    ),
    optional(
        "matches",
        Shape::List(&Shape::Object(MATCH), 0),
        "all calls",
        "Match conditions. The rule applies if any entry matches.",
    ),
    optional(
        "filters",
        Shape::List(&FILTER, 0),
        "none",
        "Filters for matching requests. Each type may appear once, except `RequestMirror`, which may be repeated.",
    ),
    optional(
        "backendRefs",
        Shape::List(&Shape::Object(BACKEND_REF), 0),
        "none (calls fail with `UNAVAILABLE`)",
        "The backends that receive the calls, split by weight.",
    ),
];

const MATCH: &[Field] = &[
    optional(
        "method",
        Shape::Object(METHOD_MATCH),
        "any method",
        "Matches the gRPC service, the method, or both.",
    ),
    optional(
        "headers",
        Shape::List(&Shape::Object(HEADER_MATCH), 0),
        "none",
        "Header matches. All must match.",
    ),
];

const METHOD_MATCH: &[Field] = &[
    optional(
        "type",
        MATCH_TYPE,
        "`Exact`",
        "The match type for both names. A regular expression (RE2 syntax) must match the whole name.",
    ),
    optional(
        "service",
        Shape::Text(StringFormat::Any),
        "any service",
        "The gRPC service, including its package, such as `shop.Cart`.",
    ),
    optional(
        "method",
        Shape::Text(StringFormat::Any),
        "any method",
        "The gRPC method, such as `Add`.",
    ),
];

pub(super) const FILTER: Shape = Shape::Tagged(
    &[
        required(
            "type",
            Shape::Enum(&[
                "RequestHeaderModifier",
                "ResponseHeaderModifier",
                "RequestMirror",
            ]),
            "The type. Set the field of the same name, and no other.",
        ),
        optional(
            "requestHeaderModifier",
            Shape::Object(HEADER_MODIFIER),
            "none",
            "Modifies request headers.",
        ),
        optional(
            "responseHeaderModifier",
            Shape::Object(HEADER_MODIFIER),
            "none",
            "Modifies response headers.",
        ),
        MIRROR_FIELD,
    ],
    &[
        ("RequestHeaderModifier", "requestHeaderModifier"),
        ("ResponseHeaderModifier", "responseHeaderModifier"),
        ("RequestMirror", "requestMirror"),
    ],
);

const BACKEND_REF: &[Field] = &backend_ref(&FILTER);
