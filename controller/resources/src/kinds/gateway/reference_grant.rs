//! Gateway API v1 `ReferenceGrant`: permits references from other namespaces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ObjectKey;
use crate::kinds::{Kind, StringFormat, is_default, ordered};

/// Lets Gateways, ListenerSets, their routes and ExternalAuthPolicies in other namespaces refer to
/// Services, Secrets or ConfigMaps in this namespace. This is Gateway API's ReferenceGrant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ReferenceGrantSpec {
    /// The objects that may refer. Any one entry must match.
    #[schemars(length(min = 1))]
    pub from: Vec<GrantFrom>,
    /// The objects that they may refer to. Any one entry must match.
    #[schemars(length(min = 1))]
    pub to: Vec<GrantTo>,
}

impl ReferenceGrantSpec {
    /// Returns whether a `kind` in `namespace` may refer to an object in the
    /// grant's namespace.
    pub fn permits(&self, kind: Kind, namespace: &str, target: &ObjectKey) -> bool {
        let (group, _) = kind.api_version().split_once('/').unwrap_or_default();
        let target_version = target.kind().api_version().split_once('/');
        let target_group = target_version.map_or("", |(group, _)| group);
        let is_referrer = |from: &GrantFrom| {
            from.group == group && from.kind == kind.name() && from.namespace == namespace
        };
        let is_target = |to: &GrantTo| {
            let name = to.name.as_ref();
            to.group == target_group
                && to.kind == target.kind().name()
                && name.is_none_or(|name| *name == target.name.name)
        };
        self.from.iter().any(is_referrer) && self.to.iter().any(is_target)
    }
}

/// The objects of one kind in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrantFrom {
    /// The API group, such as `gateway.networking.k8s.io`.
    pub group: String,
    /// The kind, such as `HTTPRoute` or `Gateway`.
    pub kind: String,
    /// The namespace of the objects.
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
}

/// Objects in the grant's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GrantTo {
    /// The API group. Default: core.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// The kind: `Service`, `Secret` or `ConfigMap`.
    pub kind: String,
    /// Restricts the grant to the object with this name. Default: all objects of the kind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub name: Option<String>,
}
