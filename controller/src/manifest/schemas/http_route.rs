//! The fields of `HTTPRoute`.

use super::{optional, required};
use crate::manifest::{
    format::StringFormat,
    schema::{Field, PORT, Shape},
};

pub(super) const SPEC: &[Field] = &[
    required(
        "parentRefs",
        Shape::List(&Shape::Object(PARENT_REF), 1),
        "The Services whose requests are routed. List each Service or port only once.",
    ),
    required(
        "rules",
        Shape::List(&Shape::Object(RULE), 1),
        "The routing rules.",
    ),
];

pub(super) const PARENT_REF: &[Field] = &[
    optional(
        "group",
        Shape::Enum(&["", "core"]),
        "core",
        "The API group. Only the core group is supported.",
    ),
    required(
        "kind",
        Shape::Enum(&["Service"]),
        "The kind of the parent. Only `Service` is supported.",
    ),
    required(
        "name",
        Shape::Text(StringFormat::Label),
        "The name of the Service.",
    ),
    optional(
        "namespace",
        Shape::Text(StringFormat::Label),
        "the route's namespace",
        "The namespace of the Service. If it differs from the route's, this is a consumer route: it applies only to clients in the route's namespace, and for them replaces the routes in the Service's namespace.",
    ),
    optional(
        "port",
        PORT,
        "all ports",
        "Restricts the route to one port of the Service.",
    ),
    optional(
        "sectionName",
        Shape::Text(StringFormat::Subdomain),
        "all ports",
        "Restricts the route to the port with this name. If `port` is also set, both must match.",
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
        "all requests",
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
        "none (requests get a 500 response unless the rule redirects)",
        "The backends that receive the requests, split by weight.",
    ),
    optional(
        "timeouts",
        Shape::Object(TIMEOUTS),
        "see TrafficPolicy",
        "Timeouts. `0s` disables a timeout.",
    ),
];

const MATCH: &[Field] = &[
    optional(
        "path",
        Shape::Object(PATH_MATCH),
        "any path",
        "Matches the path, excluding the query string.",
    ),
    optional(
        "headers",
        Shape::List(&Shape::Object(HEADER_MATCH), 0),
        "none",
        "Header matches. All must match.",
    ),
    optional(
        "queryParams",
        Shape::List(&Shape::Object(QUERY_MATCH), 0),
        "none",
        "Query parameter matches. All must match.",
    ),
    optional(
        "method",
        Shape::Text(StringFormat::Method),
        "any method",
        "The HTTP method, in upper case.",
    ),
];

const PATH_MATCH: &[Field] = &[
    optional(
        "type",
        Shape::Enum(&["PathPrefix", "Exact", "RegularExpression"]),
        "`PathPrefix`",
        "The match type. `PathPrefix` matches whole path segments. A regular expression (RE2 syntax) must match the whole path.",
    ),
    optional(
        "value",
        Shape::Text(StringFormat::PathValue),
        "`/`",
        "The value to match.",
    ),
];

pub(super) const MATCH_TYPE: Shape = Shape::Enum(&["Exact", "RegularExpression"]);

pub(super) const HEADER_MATCH: &[Field] = &[
    optional(
        "type",
        MATCH_TYPE,
        "`Exact`",
        "The match type. A regular expression must match the whole value.",
    ),
    required(
        "name",
        Shape::Text(StringFormat::HeaderName),
        "The header name (case-insensitive).",
    ),
    required(
        "value",
        Shape::Text(StringFormat::HeaderValue),
        "The value to match.",
    ),
];

const QUERY_MATCH: &[Field] = &[
    optional(
        "type",
        MATCH_TYPE,
        "`Exact`",
        "The match type. A regular expression must match the whole value.",
    ),
    required(
        "name",
        Shape::Text(StringFormat::Any),
        "The parameter name (case-sensitive).",
    ),
    required(
        "value",
        Shape::Text(StringFormat::Any),
        "The value to match.",
    ),
];

pub(super) const FILTER: Shape = Shape::Tagged(
    &[
        required(
            "type",
            Shape::Enum(&[
                "RequestHeaderModifier",
                "ResponseHeaderModifier",
                "RequestRedirect",
                "URLRewrite",
                "RequestMirror",
                "CORS",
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
        optional(
            "requestRedirect",
            Shape::Object(REDIRECT),
            "none",
            "Responds with a redirect.",
        ),
        optional(
            "urlRewrite",
            Shape::Object(URL_REWRITE),
            "none",
            "Rewrites the host or path before the request is forwarded.",
        ),
        MIRROR_FIELD,
        optional(
            "cors",
            Shape::Object(CORS),
            "none",
            "Configures cross-origin resource sharing (CORS). The sidecar responds to preflight requests.",
        ),
    ],
    &[
        ("RequestHeaderModifier", "requestHeaderModifier"),
        ("ResponseHeaderModifier", "responseHeaderModifier"),
        ("RequestRedirect", "requestRedirect"),
        ("URLRewrite", "urlRewrite"),
        ("RequestMirror", "requestMirror"),
        ("CORS", "cors"),
    ],
);

pub(super) const CORS: &[Field] = &[
    optional(
        "allowOrigins",
        Shape::List(&Shape::Text(StringFormat::Origin), 0),
        "none",
        "The allowed origins, such as `https://shop.example`, `https://*.example:8443` or `*`.",
    ),
    optional(
        "allowCredentials",
        Shape::Bool,
        "`false`",
        "Whether requests may include credentials, such as cookies.",
    ),
    optional(
        "allowMethods",
        Shape::List(&Shape::Text(StringFormat::Method), 0),
        "GET, HEAD, POST",
        "The allowed methods, or `*`.",
    ),
    optional(
        "allowHeaders",
        Shape::List(&Shape::Text(StringFormat::HeaderName), 0),
        "the CORS-safelisted headers",
        "The allowed request headers, or `*`.",
    ),
    optional(
        "exposeHeaders",
        Shape::List(&Shape::Text(StringFormat::HeaderName), 0),
        "the CORS-safelisted headers",
        "The response headers that scripts may read, or `*`.",
    ),
    optional(
        "maxAge",
        Shape::Integer(1, 2_147_483_647),
        "5",
        "How long a browser may cache a preflight response, in seconds.",
    ),
];

pub(super) const MIRROR_FIELD: Field = optional(
    "requestMirror",
    Shape::Object(MIRROR),
    "none",
    "Mirrors requests to another backend and discards its responses.",
);

pub(super) const MIRROR: &[Field] = &[
    required(
        "backendRef",
        Shape::Object(SERVICE_REF),
        "The Service that receives mirrored requests. Each request goes to one endpoint.",
    ),
    optional(
        "percent",
        Shape::Integer(0, 100),
        "100",
        "The percentage of requests to mirror.",
    ),
    optional(
        "fraction",
        Shape::Object(FRACTION),
        "see `percent`",
        "The fraction of requests to mirror. Mutually exclusive with `percent`.",
    ),
];

const FRACTION: &[Field] = &[
    required(
        "numerator",
        Shape::Integer(0, 2_147_483_647),
        "The numerator. Must not exceed the denominator.",
    ),
    optional(
        "denominator",
        Shape::Integer(1, 2_147_483_647),
        "100",
        "The denominator.",
    ),
];

pub(super) const HEADER_MODIFIER: &[Field] = &[
    optional(
        "set",
        Shape::List(&Shape::Object(HEADER), 0),
        "none",
        "Headers to set, replacing any existing values.",
    ),
    optional(
        "add",
        Shape::List(&Shape::Object(HEADER), 0),
        "none",
        "Headers to add, keeping any existing values.",
    ),
    optional(
        "remove",
        Shape::List(&Shape::Text(StringFormat::HeaderName), 0),
        "none",
        "Names of headers to remove.",
    ),
];

pub(super) const HEADER: &[Field] = &[
    required(
        "name",
        Shape::Text(StringFormat::HeaderName),
        "The header name.",
    ),
    required(
        "value",
        Shape::Text(StringFormat::HeaderValue),
        "The header value.",
    ),
];

pub(super) const REDIRECT: &[Field] = &[
    optional(
        "scheme",
        Shape::Enum(&["http", "https"]),
        "same as the request",
        "The scheme of the redirect location.",
    ),
    optional(
        "hostname",
        Shape::Text(StringFormat::Hostname),
        "same as the request",
        "The host of the redirect location.",
    ),
    optional(
        "path",
        PATH_MODIFIER,
        "same as the request",
        "The path of the redirect location.",
    ),
    optional(
        "port",
        PORT,
        "the default port of `scheme` if that is set, otherwise the listener's port",
        "The port of the redirect location.",
    ),
    optional(
        "statusCode",
        Shape::Integer(301, 308),
        "302",
        "The status code: 301, 302, 303, 307 or 308.",
    ),
];

pub(super) const URL_REWRITE: &[Field] = &[
    optional(
        "hostname",
        Shape::Text(StringFormat::Hostname),
        "unchanged",
        "Replaces the `Host` header.",
    ),
    optional(
        "path",
        PATH_MODIFIER,
        "unchanged",
        "Replaces the path or its matched prefix.",
    ),
];

pub(super) const PATH_MODIFIER: Shape = Shape::Tagged(
    &[
        required(
            "type",
            Shape::Enum(&["ReplaceFullPath", "ReplacePrefixMatch"]),
            "The type. Set the field of the same name, and no other.",
        ),
        optional(
            "replaceFullPath",
            Shape::Text(StringFormat::FullPath),
            "none",
            "The new path. In a redirect it may include a query, which replaces the request's.",
        ),
        optional(
            "replacePrefixMatch",
            Shape::Text(StringFormat::PathPrefix),
            "none",
            "The new prefix. Every match of the rule must be a `PathPrefix`.",
        ),
    ],
    &[
        ("ReplaceFullPath", "replaceFullPath"),
        ("ReplacePrefixMatch", "replacePrefixMatch"),
    ],
);

pub(super) const GROUP: Field = optional(
    "group",
    Shape::Enum(&["", "core"]),
    "core",
    "The API group. Only the core group is supported.",
);
pub(super) const KIND: Field = optional(
    "kind",
    Shape::Enum(&["Service"]),
    "`Service`",
    "The kind of the backend. Only `Service` is supported.",
);
pub(super) const NAME: Field = required(
    "name",
    Shape::Text(StringFormat::Label),
    "The name of the Service.",
);
pub(super) const NAMESPACE: Field = optional(
    "namespace",
    Shape::Text(StringFormat::Label),
    "the route's namespace",
    "The namespace of the Service.",
);
pub(super) const BACKEND_PORT: Field = required("port", PORT, "A port of the Service.");

pub(super) const SERVICE_REF: &[Field] = &[GROUP, KIND, NAME, NAMESPACE, BACKEND_PORT];

pub(super) const WEIGHT: Field = optional(
    "weight",
    Shape::Integer(0, 1_000_000),
    "1",
    "The backend's share of the traffic is its weight divided by the sum of all weights.",
);

const BACKEND_REF: &[Field] = &backend_ref(&FILTER);

/// A share of the traffic, and what its filters may be.
pub(super) const fn backend_ref(filter: &'static Shape) -> [Field; 7] {
    [
        GROUP,
        KIND,
        NAME,
        NAMESPACE,
        BACKEND_PORT,
        WEIGHT,
        optional(
            "filters",
            Shape::List(filter, 0),
            "none",
            "Filters for this backend only. Only header modifiers are allowed.",
        ),
    ]
}

const TIMEOUTS: &[Field] = &[
    optional(
        "request",
        Shape::Duration,
        "see TrafficPolicy",
        "The timeout for the whole request, including retries.",
    ),
    optional(
        "backendRequest",
        Shape::Duration,
        "none",
        "The timeout for one attempt. Must not exceed `request`.",
    ),
];
