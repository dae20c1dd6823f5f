//! Manifest validation: parses YAML or JSON documents into mesh objects.
//!
//! All errors are reported at once, each with its file, line, column, field path and a fix. A
//! document is parsed into a tree, validated against its kind's schema, deserialized into its type,
//! and then checked across fields. `model::references` checks references between objects when they
//! are written.

#[cfg(test)]
mod crd;
pub mod duration;
mod foreign;
mod gateway_link;
mod input;
pub mod kind;
mod list;
mod namespace;
pub mod node;
mod normalize;
mod other_meshes;
pub(crate) mod problem;
pub mod reference;
pub mod schema;
mod validate;
pub mod value;

use std::sync::Arc;

use crate::{
    AnyObject, Kind, ObjectKey,
    kinds::{
        StringFormat,
        gateway::GATEWAY_GROUP,
        mesh_settings::{SETTINGS_NAME, SETTINGS_NAMESPACE},
        policy_target::TargetKind,
        route::http::mirror::all_backends_mut,
        secret::PrivateKey,
    },
    limits::MAX_OBJECT_BYTES,
};
pub use gateway_link::{GatewayLink, InvalidGatewayObject};
pub use input::read;
pub use input::read_bytes;
use node::{Node, NodeExt, Value};
use normalize::Skip;
use problem::Findings;
pub use problem::{MAX_PROBLEMS, ManifestProblem};
use schema::walk;

/// The result of parsing a set of manifests.
#[derive(Debug, Default)]
pub struct ParsedManifests {
    /// The objects, in input order. Complete only if `problems` is empty.
    pub objects: Vec<ParsedObject>,
    /// The validation errors.
    pub problems: Vec<ManifestProblem>,
    /// The invalid objects that may be meant for another controller. Empty if not all of the
    /// input was read.
    pub invalid: Vec<InvalidGatewayObject>,
    /// Warnings about input that is valid but probably unintended.
    pub warnings: Vec<ManifestProblem>,
    /// The number of objects that do not concern the mesh. Each has a warning.
    pub skipped: usize,
    /// The skipped objects of the mesh's own kinds. An earlier version of one may be stored.
    /// The namespace is empty where the document has none.
    pub skipped_keys: Vec<ObjectKey>,
    /// The memory of the parsed documents, in bytes.
    pub memory: usize,
}

/// An object and its source location.
#[derive(Debug)]
pub struct ParsedObject {
    /// The object's kind, namespace and name.
    pub key: ObjectKey,
    /// The validated object.
    pub object: AnyObject,
    /// The key of a Secret. It is not in `object` until the caller seals it.
    pub private_key: Option<PrivateKey>,
    file: String,
    node: Node,
}

impl ParsedObject {
    /// Returns a problem located at one of this object's fields.
    pub fn problem(&self, path: &str, message: impl Into<String>) -> ManifestProblem {
        ManifestProblem {
            file: self.file.clone(),
            position: self.node.position_of(path),
            path: path.to_owned(),
            message: message.into(),
        }
    }
}

/// An object with more values than this exceeds `MAX_OBJECT_BYTES` as JSON. Counting them first
/// avoids copies of a huge tree.
const MAX_OBJECT_VALUES: usize = MAX_OBJECT_BYTES / 2;

/// Validates one object, and separates a Secret's key from it. Returns `None` if `findings` has
/// errors.
fn parse_object(
    node: &mut Node,
    findings: &mut Findings,
) -> Result<Option<(AnyObject, Option<PrivateKey>)>, Skip> {
    if !matches!(node.value, Value::Map(_)) {
        let message = format!(
            "expected an object with apiVersion, kind, metadata and spec, found {}",
            node.describe()
        );
        findings.error(node.position, "", message);
        return Ok(None);
    }
    let Some(kind) = kind::detect(node, findings)? else {
        return Ok(None);
    };
    normalize::object(node, kind, findings)?;
    let body = normalize::take_body(node, kind, findings)?;
    let too_large = |findings: &mut Findings| {
        let message =
            format!("this {kind} is above the limit of {MAX_OBJECT_BYTES} bytes; split it");
        findings.error(node.position_of("metadata.name"), "", message);
        Ok(None)
    };
    if node.count() > MAX_OBJECT_VALUES {
        return too_large(findings);
    }
    check_fields(node, kind, findings);
    if !findings.errors.is_empty() {
        return Ok(None);
    }
    let Some(mut object) = deserialize(node, kind, findings) else {
        return Ok(None);
    };
    let private_key = body.fill(&mut object);
    if object.to_json().len() > MAX_OBJECT_BYTES {
        return too_large(findings);
    }
    validate::object(&object, node, findings);
    Ok(findings.errors.is_empty().then_some((object, private_key)))
}

fn check_fields(node: &Node, kind: Kind, findings: &mut Findings) {
    let mut seen = std::collections::BTreeSet::new();
    for (key, value) in node.entries() {
        match key.name.as_str() {
            name if !seen.insert(name) => {
                let message = format!("duplicate key `{name}`; separate objects with `---`");
                findings.error(key.position, name, message);
            }
            "apiVersion" | "kind" => {}
            "metadata" => {
                walk(value, &schema::METADATA, "metadata", findings);
                check_name(value, kind, findings);
            }
            "spec" => walk(value, schema::spec(kind), "spec", findings),
            other => {
                let message = format!(
                    "unknown field `{other}`; valid fields: apiVersion, kind, metadata, spec"
                );
                findings.error(key.position, other, message);
            }
        }
    }
    for field in ["metadata", "spec"] {
        if node.get(field).is_none() {
            findings.error(node.position, field, format!("`{field}` is missing"));
        }
    }
}

/// Applies the kind-specific rules for `metadata.name`.
fn check_name(metadata: &Node, kind: Kind, findings: &mut Findings) {
    let name = metadata.get("name").and_then(Node::text);
    let Some(name) = name.filter(|name| StringFormat::Subdomain.check(name).is_ok()) else {
        return;
    };
    let checked = match kind {
        Kind::Service | Kind::ExternalService | Kind::ServiceExport | Kind::Namespace => {
            StringFormat::Label.check(name)
        }
        Kind::MeshSettings if name != SETTINGS_NAME => Err(format!(
            "a mesh has only one MeshSettings; its name must be `{SETTINGS_NAME}`"
        )),
        _ => Ok(()),
    };
    if let Err(message) = checked {
        findings.error(metadata.position_of("name"), "metadata.name", message);
    }
}

fn deserialize(node: &Node, kind: Kind, findings: &mut Findings) -> Option<AnyObject> {
    let mut json = node.to_strict_json();
    json["apiVersion"] = kind.api_version().into();
    if kind.is_cluster_scoped() {
        json["metadata"]["namespace"] = SETTINGS_NAMESPACE.into();
    }
    match AnyObject::from_json(kind, &json.to_string()) {
        Ok(object) => Some(canonicalize(object)),
        Err(error) => {
            let cause = std::error::Error::source(&error)
                .map(ToString::to_string)
                .unwrap_or_default();
            findings.error(node.position, "", format!("invalid {kind}: {cause}"));
            None
        }
    }
}

/// Gives API groups their stored form, so that equal objects serialize identically, and so that the
/// feature level can gate references to the newer kinds.
fn canonicalize(mut object: AnyObject) -> AnyObject {
    if let AnyObject::AuthorizationPolicy(policy) = &mut object
        && let Some(target) = &mut Arc::make_mut(policy).spec.target_ref
        && target.kind != TargetKind::Service
    {
        GATEWAY_GROUP.clone_into(&mut target.group);
    }
    let Some(route) = object.route_mut() else {
        return object;
    };
    let (parents, rules) = route.parts_mut();
    for parent in parents.iter_mut() {
        if parent.kind.has_listeners() && parent.group.is_empty() {
            GATEWAY_GROUP.clone_into(&mut parent.group);
        }
    }
    let parents = parents.iter_mut().map(|parent| &mut parent.group);
    let backends = rules
        .into_iter()
        .flat_map(|rule| all_backends_mut(rule.backend_refs, rule.filters));
    let groups = parents.chain(backends.map(|(_, backend)| &mut backend.group));
    for group in groups.filter(|group| *group == "core") {
        group.clear();
    }
    object
}

#[cfg(test)]
mod tests;
