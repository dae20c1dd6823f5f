//! Warnings about the annotations and labels of Linkerd and Istio on the mesh's resources.

use xds_api::other_meshes::ignored_settings_of_kind;

use super::{
    foreign::is_foreign,
    node::Node,
    problem::{Finding, MAX_PROBLEMS, truncate_middle},
};

/// Returns a warning for each such setting. Call this before the object is normalized, which drops
/// the annotations of a Namespace.
pub(super) fn setting_warnings(object: &Node) -> Vec<Finding> {
    let text = |name| object.get(name).and_then(Node::text).unwrap_or_default();
    let (version, kind) = (text("apiVersion"), text("kind"));
    let is_read = !is_foreign(version, kind) && !matches!(kind, "Secret" | "ConfigMap");
    let Some(metadata) = object.get("metadata").filter(|_| is_read) else {
        return Vec::new();
    };
    let ignored = ignored_settings_of_kind(kind, &metadata.to_json()).into_iter();
    let findings = ignored.take(MAX_PROBLEMS).map(|setting| {
        let value = metadata
            .get(setting.field)
            .and_then(|it| it.get(&setting.key));
        Finding {
            position: value.unwrap_or(metadata).position,
            path: format!("metadata.{}", setting.field),
            message: truncate_middle(setting.warning),
        }
    });
    findings.collect()
}
