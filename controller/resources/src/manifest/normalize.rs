//! Manifest normalization: rewrites what `kubectl` accepts into the form that the schemas describe.
//!
//! The result is the object that the mesh would observe if Kubernetes had stored the manifest.
//! Unknown fields are left in place, so that validation reports them.

mod body;
mod metadata;
mod route;
mod service;
mod values;

pub(super) use body::take_body;
pub(super) use values::scalars;

use super::{
    node::{Node, NodeExt},
    problem::Findings,
    schema::{self, join},
};
use crate::Kind;
use crate::kinds::authorization_policy::{MATCHES_EVERY_CLIENT, MATCHES_EVERY_OPERATION};

/// The reason why a valid object does not concern the mesh.
pub(super) struct Skip(pub(super) &'static str);

/// Normalizes an object in place, with a warning for each field that has no effect.
pub(super) fn object(node: &mut Node, kind: Kind, findings: &mut Findings) -> Result<(), Skip> {
    node.remove("status");
    if let Some(metadata) = node.get_mut("metadata") {
        metadata::normalize(metadata, kind, findings);
    }
    if kind == Kind::ServiceExport {
        service_export(node, findings);
    }
    let Some(spec) = node.get_mut("spec").filter(|_| !kind.is_general_purpose()) else {
        return Ok(());
    };
    let shape = schema::spec(kind);
    scalars(spec, shape);
    values::drop_nulls(spec, shape, "spec", &mut |position, path| {
        // An absent `selector`, `from`, `to` or `headers` matches everything.
        if matches!(
            kind,
            Kind::AuthorizationPolicy
                | Kind::FaultPolicy
                | Kind::JwtPolicy
                | Kind::RateLimitPolicy
                | Kind::ExternalAuthPolicy
                | Kind::BasicAuthPolicy
        ) {
            let message = "the value is empty, so it counts as unset; set it, or remove the field";
            findings.warning(position, path, message);
        }
    });
    if kind == Kind::AuthorizationPolicy {
        report_empty_conditions(spec, findings);
    }
    if kind == Kind::JwtPolicy {
        inline_key_sets(spec);
    }
    let result = match kind {
        Kind::Service => service::normalize(spec, findings),
        kind if kind.is_route() => route::normalize(spec, kind, findings),
        _ => Ok(()),
    };
    // A misspelled `ports` or `parentRefs` must be reported, not skipped.
    let is_known = |name: &str| shape.field(name).is_some();
    let mut names = spec.entries().iter().map(|(key, _)| key.name.as_str());
    if names.all(is_known) { result } else { Ok(()) }
}

/// Warns about `from: []` and `to: []`, which look as if they matched no request. The stored form
/// lacks them.
pub(super) fn report_empty_conditions(spec: &mut Node, findings: &mut Findings) {
    for (index, rule) in values::items(spec, "rules")
        .into_iter()
        .flatten()
        .enumerate()
    {
        for (field, message) in [
            ("from", MATCHES_EVERY_CLIENT),
            ("to", MATCHES_EVERY_OPERATION),
        ] {
            if rule.get(field).is_some_and(values::is_empty) {
                let path = format!("spec.rules[{index}].{field}");
                findings.warning(rule.position_of(field), &path, message);
            }
        }
    }
}

/// Decodes the inline JWK Sets of a JWTPolicy. A template embeds a file with its byte order mark,
/// which must not be stored: replicas of 0.5.0 would find no keys.
pub(super) fn inline_key_sets(spec: &mut Node) {
    for issuer in values::items(spec, "issuers").into_iter().flatten() {
        if let Some(jwks) = issuer.get_mut("jwks")
            && let Some(Ok(text)) = jwks
                .text()
                .map(|text| xds_api::text::decode(text.as_bytes()))
        {
            jwks.value = xds_api::yaml::Value::Text(text);
        }
    }
}

/// Gives a ServiceExport the `spec` that its manifest may lack.
pub(super) fn service_export(node: &mut Node, findings: &mut Findings) {
    if let Some(spec) = node.get_mut("spec") {
        for name in ["exportedLabels", "exportedAnnotations"] {
            ignore(spec, "spec", name, "imports have no metadata", findings);
        }
    }
    if node.get("spec").is_none_or(values::is_empty) {
        node.remove("spec");
        if let xds_api::yaml::Value::Map(entries) = &mut node.value {
            entries.push(super::node::entry("spec", &serde_json::json!({})));
        }
    }
}

/// Removes a field, with a warning if it has a value.
fn ignore(node: &mut Node, path: &str, name: &str, reason: &str, findings: &mut Findings) {
    if let Some((key, value)) = node.remove(name)
        && !values::is_empty(&value)
    {
        findings.warning(
            key.position,
            join(path, name),
            format!("has no effect: {reason}"),
        );
    }
}
