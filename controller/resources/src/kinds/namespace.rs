//! Core v1 `Namespace`, of which the mesh stores only the labels.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ordered;

/// The label that holds the name of every namespace.
pub const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Gives a namespace the labels in `metadata.labels`, for the selectors of Gateways and
/// ListenerSets. A namespace exists without this object, and one without labels is skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct NamespaceSpec {}
