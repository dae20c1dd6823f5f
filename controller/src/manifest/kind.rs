//! Kind detection for documents, and the aliases by which users name kinds.

use super::{
    foreign,
    node::{Node, NodeExt},
    normalize::Skip,
    problem::Findings,
    schema::suggest,
};
use crate::model::{Kind, kinds::gateway::GATEWAY_GROUP};

/// The versions of Gateway API whose kinds have the fields of `v1`.
const OLDER_ROUTE_VERSIONS: [&str; 3] = ["v1beta1", "v1alpha3", "v1alpha2"];

/// Determines an object's kind from `apiVersion` and `kind`. Returns `None` after an error.
pub(super) fn detect(node: &Node, findings: &mut Findings) -> Result<Option<Kind>, Skip> {
    let mut text = |field: &'static str| match node.get(field) {
        None => {
            findings.error(node.position, field, format!("`{field}` is missing"));
            None
        }
        Some(value) if value.text().is_none() => {
            findings.error(
                value.position,
                field,
                format!("expected a string, found {}", value.describe()),
            );
            None
        }
        Some(value) => value.text(),
    };
    let (Some(version), Some(name)) = (text("apiVersion"), text("kind")) else {
        return Ok(None);
    };
    if foreign::is_foreign(version, name) {
        return Err(Skip("not a mesh resource"));
    }
    let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.name() == name) else {
        findings.error(
            node.position_of("kind"),
            "kind",
            unknown_kind(version, name),
        );
        return Ok(None);
    };
    if !has_version(kind, version) {
        let message = format!(
            "{kind} requires apiVersion `{}`, not `{version}`",
            kind.api_version()
        );
        findings.error(node.position_of("apiVersion"), "apiVersion", message);
        return Ok(None);
    }
    Ok(Some(kind))
}

fn has_version(kind: Kind, api_version: &str) -> bool {
    let is_older = api_version.split_once('/').is_some_and(|(group, version)| {
        group == foreign::group(kind.api_version()) && OLDER_ROUTE_VERSIONS.contains(&version)
    });
    api_version == kind.api_version()
        || (foreign::group(kind.api_version()) == GATEWAY_GROUP && is_older)
}

fn unknown_kind(api_version: &str, name: &str) -> String {
    let known = Kind::ALL.map(Kind::name);
    let others: Vec<&str> = foreign::kinds(api_version).collect();
    match from_alias(name)
        .map(Kind::name)
        .or_else(|| suggest(name, &known))
        .or_else(|| suggest(name, &others))
    {
        Some(suggestion) => format!(
            "unknown kind `{name}`; did you mean `{suggestion}`? Supported kinds: {}",
            known.join(", ")
        ),
        None => format!(
            "unknown kind `{name}`; supported kinds: {}",
            known.join(", ")
        ),
    }
}

/// Looks up a kind by any of its aliases, such as `Service`, `services` or `svc`.
pub fn from_alias(name: &str) -> Option<Kind> {
    let lower = name.to_lowercase();
    let lower = lower.split('.').next().unwrap_or(&lower);
    Kind::ALL
        .into_iter()
        .find(|kind| aliases(*kind).contains(&lower))
}

/// Returns the lower-case names that users may type for a kind.
pub const fn aliases(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Service => &["service", "services", "svc"],
        Kind::HttpRoute => &["httproute", "httproutes", "route", "routes"],
        Kind::GrpcRoute => &["grpcroute", "grpcroutes"],
        Kind::TlsRoute => &["tlsroute", "tlsroutes"],
        Kind::TcpRoute => &["tcproute", "tcproutes"],
        Kind::Workload => &["workload", "workloads", "wl"],
        Kind::AuthorizationPolicy => &[
            "authorizationpolicy",
            "authorizationpolicies",
            "authz",
            "ap",
        ],
        Kind::TrafficPolicy => &["trafficpolicy", "trafficpolicies", "tp"],
        Kind::FaultPolicy => &["faultpolicy", "faultpolicies", "fault", "faults"],
        Kind::JwtPolicy => &["jwtpolicy", "jwtpolicies", "jwt"],
        Kind::RateLimitPolicy => &[
            "ratelimitpolicy",
            "ratelimitpolicies",
            "ratelimit",
            "ratelimits",
        ],
        Kind::ExternalService => &["externalservice", "externalservices", "external"],
        Kind::BackendTlsPolicy => &["backendtlspolicy", "backendtlspolicies", "btlspolicy"],
        Kind::Gateway => &["gateway", "gateways", "gtw", "gw"],
        Kind::ListenerSet => &["listenerset", "listenersets", "lset"],
        Kind::GatewayClass => &["gatewayclass", "gatewayclasses", "gc"],
        Kind::GatewayParameters => &["gatewayparameters", "gatewayparameter"],
        Kind::ReferenceGrant => &["referencegrant", "referencegrants", "refgrant"],
        Kind::Secret => &["secret", "secrets"],
        Kind::ConfigMap => &["configmap", "configmaps", "cm"],
        Kind::Namespace => &["namespace", "namespaces", "ns"],
        Kind::MeshSettings => &["meshsettings", "meshsetting", "settings"],
    }
}

/// Returns the error message for an unknown alias.
pub fn unknown_alias(name: &str) -> String {
    let all: Vec<&str> = Kind::ALL
        .into_iter()
        .flat_map(|kind| aliases(kind).iter().copied())
        .collect();
    let known: Vec<&str> = Kind::ALL.into_iter().map(|kind| aliases(kind)[0]).collect();
    let known = known.join(", ");
    match suggest(name, &all) {
        Some(suggestion) => {
            format!(
                "unknown kind `{name}`; did you mean `{suggestion}`? Use one of {known}, or `all`"
            )
        }
        None => format!("unknown kind `{name}`; use one of {known}, or `all`"),
    }
}
