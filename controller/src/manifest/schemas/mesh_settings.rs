//! The fields of `MeshSettings`.

use super::{
    optional, required,
    traffic_policy::{
        BALANCER_FIELD, CONNECT_TIMEOUT_FIELD, EJECTION_FIELD, LIMITS_FIELD, RETRIES_FIELD,
        TIMEOUT_FIELD,
    },
};
use crate::{
    manifest::{
        format::StringFormat,
        schema::{Field, PORT, Shape},
    },
    model::kinds::AccessLog,
};

pub(super) const SPEC: &[Field] = &[
    optional(
        "mtls",
        Shape::Object(MTLS),
        "permissive",
        "The mutual TLS (mTLS) mode, which controls whether plaintext is accepted.",
    ),
    optional(
        "defaultAuthorization",
        Shape::Enum(&["Allow", "Audit", "Deny"]),
        "`Allow`",
        "The action for ports to which no `Allow` AuthorizationPolicy applies. `Audit` allows the traffic and counts what `Deny` would reject.",
    ),
    optional(
        "vipRange",
        Shape::Object(VIP_RANGE),
        "the defaults of its fields",
        "The ranges from which virtual IPs are allocated.",
    ),
    optional(
        "defaults",
        Shape::Object(DEFAULTS),
        "see TrafficPolicy",
        "Default traffic settings, used unless a TrafficPolicy overrides them.",
    ),
    optional(
        "identity",
        Shape::Object(IDENTITY),
        "the defaults of its fields",
        "Workload certificate settings.",
    ),
    optional(
        "dns",
        Shape::Object(DNS),
        "the defaults of its fields",
        "DNS settings.",
    ),
    optional(
        "accessLog",
        Shape::Object(ACCESS_LOG),
        "none",
        "Access logging. Sidecars log each inbound request and opaque connection to standard output.",
    ),
];

const MODE: Shape = Shape::Enum(&["Permissive", "Strict"]);

const MTLS: &[Field] = &[
    optional(
        "mode",
        MODE,
        "`Permissive`",
        "The mesh-wide mode. `Strict` rejects plaintext.",
    ),
    optional(
        "overrides",
        Shape::List(&Shape::Object(OVERRIDE), 0),
        "none",
        "Modes for parts of the mesh. The most specific override wins: ports, then labels, then namespace.",
    ),
];

const OVERRIDE: &[Field] = &[
    required(
        "namespace",
        Shape::Text(StringFormat::Label),
        "The namespace to which the override applies.",
    ),
    optional(
        "matchLabels",
        Shape::Map(StringFormat::LabelKey, StringFormat::LabelValue),
        "all workloads in the namespace",
        "Restricts the override to workloads with these labels.",
    ),
    optional(
        "ports",
        Shape::List(&PORT, 0),
        "all ports",
        "Restricts the override to these workload ports.",
    ),
    required(
        "mode",
        MODE,
        "The mode for the selected workloads and ports.",
    ),
];

const VIP_RANGE: &[Field] = &[
    optional(
        "v4",
        Shape::Text(StringFormat::Cidr4),
        "`240.0.0.0/4`",
        "The IPv4 range, with at least 256 addresses (a /24).",
    ),
    optional(
        "v6",
        Shape::Text(StringFormat::Cidr6),
        "`fd4d:6169:6c6c:65::/64`",
        "The IPv6 range, with at least 65,536 addresses (a /112).",
    ),
];

const DEFAULTS: &[Field] = &[
    BALANCER_FIELD,
    RETRIES_FIELD,
    TIMEOUT_FIELD,
    CONNECT_TIMEOUT_FIELD,
    EJECTION_FIELD,
    LIMITS_FIELD,
];

const IDENTITY: &[Field] = &[optional(
    "leafLifetime",
    Shape::Duration,
    "24h",
    "The lifetime of workload certificates, from 10m to 48h.",
)];

const DNS: &[Field] = &[optional(
    "ttl",
    Shape::Duration,
    "5s",
    "The time to live of DNS responses, up to 1h.",
)];

const LINES: Shape = Shape::Enum(&AccessLog::NAMES);

const ACCESS_LOG: &[Field] = &[
    optional(
        "format",
        LINES,
        "`none`",
        "The access log format. `none` disables the log.",
    ),
    optional(
        "overrides",
        Shape::List(&Shape::Object(ACCESS_LOG_OVERRIDE), 0),
        "none",
        "Formats for parts of the mesh. An override with labels takes precedence over one for a whole namespace. A setting on a Workload or pod takes precedence over both.",
    ),
];

const ACCESS_LOG_OVERRIDE: &[Field] = &[
    required(
        "namespace",
        Shape::Text(StringFormat::Label),
        "The namespace to which the override applies.",
    ),
    optional(
        "matchLabels",
        Shape::Map(StringFormat::LabelKey, StringFormat::LabelValue),
        "all workloads in the namespace",
        "Restricts the override to workloads with these labels.",
    ),
    required("format", LINES, "The format for the selected workloads."),
];
