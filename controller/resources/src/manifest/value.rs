//! Validation of objects that arrive from Kubernetes as JSON values. The API server has checked
//! their metadata.

use serde_json::json;

use super::{
    ParsedManifests, ParsedObject, deserialize, node, normalize,
    problem::Findings,
    schema::{self, walk},
    validate,
};
use crate::limits::MAX_OBJECT_BYTES;
use crate::{AnyObject, Kind, kinds::Metadata};

/// More than the JSON of `metadata.creationTimestamp` needs.
const TIMESTAMP_BYTES: usize = 64;

/// Validates a `spec` as strictly as a manifest's. Problems have field paths but no positions.
///
/// Never pass the data of a Secret. `SecretSpec::read` separates its key.
pub fn read(kind: Kind, metadata: &Metadata, spec: &serde_json::Value) -> ParsedManifests {
    let document = json!({
        "apiVersion": kind.api_version(),
        "kind": kind.name(),
        "metadata": metadata,
        "spec": spec,
    });
    let mut node = node::from_json(&document);
    let mut findings = Findings::default();
    if kind == Kind::ServiceExport {
        normalize::service_export(&mut node, &mut findings);
    }
    if let Some(spec) = node.get_mut("spec") {
        let shape = schema::spec(kind);
        normalize::scalars(spec, shape);
        if kind == Kind::AuthorizationPolicy {
            normalize::report_empty_conditions(spec, &mut findings);
        }
        if kind == Kind::JwtPolicy {
            normalize::inline_key_sets(spec);
        }
        walk(spec, shape, "spec", &mut findings);
    }
    let typed = if findings.errors.is_empty() {
        deserialize(&node, kind, &mut findings)
    } else {
        None
    };
    if let Some(object) = &typed {
        validate::object(object, &node, &mut findings);
    }
    let object = typed.filter(|_| findings.errors.is_empty());
    let parsed = object.map(|object| ParsedObject {
        key: object.key(),
        object,
        private_key: None,
        file: String::new(),
        node,
    });
    let problem = |finding: super::problem::Finding| finding.in_file("");
    ParsedManifests {
        objects: parsed.into_iter().collect(),
        problems: findings.errors.into_iter().map(problem).collect(),
        warnings: findings.warnings.into_iter().map(problem).collect(),
        ..ParsedManifests::default()
    }
}

/// Validates a manifest that was generated from an Ingress. The controller and `maille migrate`
/// both use this, so that they refuse the same Ingresses.
pub fn read_generated(manifest: &serde_json::Value) -> Result<AnyObject, String> {
    let mut kinds = Kind::ALL.into_iter();
    let kind = kinds.find(|kind| manifest["kind"] == kind.name());
    let kind = kind.ok_or_else(|| format!("the kind {} is unknown", manifest["kind"]))?;
    let metadata: Metadata =
        serde_json::from_value(manifest["metadata"].clone()).map_err(|error| error.to_string())?;
    let mut result = read(kind, &metadata, &manifest["spec"]);
    let Some(ParsedObject { object, .. }) = result.objects.pop() else {
        let problems = result.problems.iter();
        let texts = Vec::from_iter(problems.map(|it| format!("{}: {}", it.path, it.message)));
        return Err(format!("its {kind} is invalid: {}", texts.join("; ")));
    };
    // The controller adds a creation time.
    match object.to_json().len() + TIMESTAMP_BYTES {
        ..=MAX_OBJECT_BYTES => Ok(object),
        bytes => Err(format!(
            "its {kind} has {bytes} bytes, but the limit is {MAX_OBJECT_BYTES}; split the Ingress"
        )),
    }
}
