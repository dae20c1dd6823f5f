//! The fields of `TLSRoute`.

use super::{http_route::PARENT_REF, required, tcp_route::RULE};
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
        "hostnames",
        Shape::List(&Shape::Text(StringFormat::ServerName), 1),
        "The server names (SNI) to match, such as `db.example`. `*.example` matches every name with that suffix.",
    ),
    required(
        "rules",
        Shape::List(&Shape::Object(RULE), 1),
        "The routing rules. Exactly one is allowed.",
    ),
];
