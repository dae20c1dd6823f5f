//! Validation of objects that arrive from Kubernetes as JSON values. The API server has checked
//! their metadata.

use serde_json::json;

use super::{
    ParsedManifests, ParsedObject, deserialize, node, normalize, object_key,
    problem::Findings,
    schema::{self, walk},
    validate,
};
use crate::{Kind, kinds::Metadata};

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
        key: object_key(&object),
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
