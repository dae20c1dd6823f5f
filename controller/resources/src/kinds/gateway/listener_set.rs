//! Gateway API v1 `ListenerSet`: listeners that another owner adds to a Gateway.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GATEWAY_GROUP, listener::Listener};
use crate::Name;
use crate::kinds::{Kind, StringFormat, is_default, ordered};

/// Adds listeners to a Gateway whose `allowedListeners` permit it. This is Gateway API's
/// ListenerSet. If listeners conflict, the Gateway's own win, and then those of the oldest
/// ListenerSet. Routes name the ListenerSet as their parent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ListenerSetSpec {
    /// The Gateway.
    pub parent_ref: GatewayRef,
    /// The listeners to add.
    #[schemars(length(min = 1))]
    pub listeners: Vec<Listener>,
}

impl ListenerSetSpec {
    /// Returns the Gateway's name, defaulting the namespace to that of `set`.
    pub fn gateway(&self, set: &Name) -> Name {
        let parent = &self.parent_ref;
        let namespace = parent.namespace.as_deref().unwrap_or(&set.namespace);
        Name::new(namespace, parent.name.as_str())
    }
}

/// A reference to a Gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewayRef {
    /// The API group. Default: `gateway.networking.k8s.io`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: Option<String>,
    /// The kind of the parent. Default: `Gateway`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: Option<String>,
    /// The name of the Gateway.
    pub name: String,
    /// The namespace of the Gateway. Default: the ListenerSet's namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
}

impl GatewayRef {
    /// Returns whether the group and the kind are those of a Gateway.
    pub fn is_gateway(&self) -> bool {
        let (group, kind) = (self.group.as_deref(), self.kind.as_deref());
        group.is_none_or(|group| group == GATEWAY_GROUP)
            && kind.is_none_or(|kind| kind == Kind::Gateway.name())
    }
}
