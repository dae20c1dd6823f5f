//! Kind detection for documents, and the aliases by which users name kinds.

use xds_api::other_meshes::kind_warning;

use super::{
    foreign,
    node::{Node, NodeExt},
    normalize::Skip,
    problem::Findings,
    schema::suggest,
};
use crate::{Kind, kinds::gateway::GATEWAY_GROUP};

/// The versions of Gateway API whose kinds have the fields of `v1`.
const OLDER_ROUTE_VERSIONS: [&str; 3] = ["v1beta1", "v1alpha3", "v1alpha2"];

/// The later version of the Multi-Cluster Services API, whose `ServiceExport` has the same fields.
const MULTICLUSTER_BETA: &str = "multicluster.x-k8s.io/v1beta1";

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
    if kind == Kind::ServiceImport {
        return Err(Skip("the mesh derives it from the ServiceExports"));
    }
    if !has_version(kind, version) {
        // Changing only the version would give the object another meaning.
        let is_other_mesh = kind_warning(version, name).is_some();
        let advice = is_other_mesh.then_some("; translate it as in docs/guides/migration.md");
        let advice = advice.unwrap_or_default();
        let message = format!(
            "{kind} requires apiVersion `{}`, not `{version}`{advice}",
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
        || (kind == Kind::ServiceExport && api_version == MULTICLUSTER_BETA)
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
        .find(|kind| kind.aliases().any(|alias| alias == lower))
}

/// Returns the error message for an unknown alias.
pub fn unknown_alias(name: &str) -> String {
    let all: Vec<String> = Kind::ALL.into_iter().flat_map(Kind::aliases).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let known = Kind::ALL.map(Kind::name).join(", ").to_lowercase();
    match suggest(name, &all) {
        Some(suggestion) => {
            format!(
                "unknown kind `{name}`; did you mean `{suggestion}`? Use one of {known}, or `all`"
            )
        }
        None => format!("unknown kind `{name}`; use one of {known}, or `all`"),
    }
}
