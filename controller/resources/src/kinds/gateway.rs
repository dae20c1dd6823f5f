//! Gateway API v1 `Gateway`: the listeners through which traffic enters the mesh.
//!
//! The types accept every value that the CRDs admit. `model::gateway` reports the unsupported ones
//! as conditions, because a Kubernetes object that failed to parse would have no status.

pub mod acme;
pub mod class;
pub mod pods;
pub mod parameters;
pub mod tls;
pub mod listener;
pub mod listener_set;
pub(crate) mod reference_grant;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    gateway::{
        listener::{AllowedNamespaces, Listener},
        tls::GatewayTls,
    },
    is_default, ordered,
};

/// The API group of Gateway API.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// Accepts traffic from outside the mesh, and sends it to Services as its routes specify. This is
/// Gateway API's Gateway. A Gateway whose class belongs to another controller has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewaySpec {
    /// The name of a GatewayClass. The class `maille` needs no object.
    pub gateway_class_name: String,
    /// The ports, protocols and hostnames on which the Gateway accepts traffic.
    #[schemars(length(min = 1))]
    pub listeners: Vec<Listener>,
    /// The addresses of the Gateway. Default: all addresses of a host, or the address that
    /// Kubernetes assigns.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Vec<GatewayAddress>,
    /// The settings of the Gateway's proxies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub infrastructure: Infrastructure,
    /// The ListenerSets that may add listeners.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed_listeners: AllowedListeners,
    /// The validation of clients' certificates, and the certificate that backends see.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: GatewayTls,
    /// Has no effect: a route must name its Gateways.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default_scope: String,
}

/// A requested address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewayAddress {
    /// The type of the address. No other type is supported. Default: `IPAddress`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub address_type: Option<String>,
    /// The IP address. Default: assigned automatically.
    #[serde(default, skip_serializing_if = "is_default")]
    pub value: String,
}

/// The settings of a Gateway's proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Infrastructure {
    /// Labels for the Kubernetes objects that are created for the Gateway.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    /// Annotations for the Kubernetes objects that are created for the Gateway.
    #[serde(default, skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
    /// The GatewayParameters, in the Gateway's namespace. Default: those of the class.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("omit" = ["namespace"]))]
    pub parameters_ref: Option<ParametersRef>,
}

/// A reference to `GatewayParameters`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ParametersRef {
    /// The API group, which must be `maille.dev`.
    pub group: String,
    /// The kind, which must be `GatewayParameters`.
    pub kind: String,
    /// The name of the object.
    pub name: String,
    /// The namespace of the object.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
}

/// The ListenerSets that a Gateway accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AllowedListeners {
    /// The namespaces of the ListenerSets. Default: no namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespaces: AllowedNamespaces,
}
