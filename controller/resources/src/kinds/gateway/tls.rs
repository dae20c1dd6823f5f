//! The TLS settings of a whole `Gateway`, and references to certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{Kind, StringFormat, is_default, ordered};
use crate::{Name, ObjectKey};

/// The TLS settings that do not belong to one listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct GatewayTls {
    /// TLS to backends that have a BackendTLSPolicy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backend: BackendTls,
    /// The validation of client certificates on HTTPS listeners.
    #[serde(default, skip_serializing_if = "is_default")]
    pub frontend: Option<FrontendTls>,
}

impl GatewayTls {
    /// Returns the validation for an HTTPS port. An entry for the port replaces the default.
    pub fn validation(&self, port: u16) -> Option<&FrontendValidation> {
        let frontend = self.frontend.as_ref()?;
        let entry = frontend.per_port.iter().find(|entry| entry.port == port);
        let tls = entry.map_or(&frontend.default, |entry| &entry.tls);
        tls.validation.as_ref()
    }

    /// Returns the validations of all ports.
    pub fn validations(&self) -> impl Iterator<Item = &FrontendValidation> {
        let all = self.frontend.iter().flat_map(|frontend| {
            let ports = frontend.per_port.iter().map(|entry| &entry.tls);
            ports.chain([&frontend.default])
        });
        all.filter_map(|tls| tls.validation.as_ref())
    }
}

/// TLS from a Gateway to its backends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendTls {
    /// The Secret with the client certificate that the Gateway presents.
    #[serde(default, skip_serializing_if = "is_default")]
    pub client_certificate_ref: Option<CertificateRef>,
}

/// TLS from clients to a Gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct FrontendTls {
    /// The settings of the ports that have no entry in `perPort`.
    pub default: ClientTls,
    /// The settings of single ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub per_port: Vec<PortTls>,
}

/// The TLS settings of one port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct PortTls {
    /// The port.
    pub port: u16,
    /// The settings, which replace the default ones.
    pub tls: ClientTls,
}

/// The requirements for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ClientTls {
    /// Requests a certificate from each client.
    #[serde(default, skip_serializing_if = "is_default")]
    pub validation: Option<FrontendValidation>,
}

/// The validation of client certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct FrontendValidation {
    /// The ConfigMaps or Secrets whose `ca.crt` holds the trusted certificates.
    #[schemars(length(min = 1))]
    pub ca_certificate_refs: Vec<CertificateRef>,
    /// `AllowInsecureFallback` also accepts clients without a valid certificate.
    /// Default: `AllowValidOnly`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: ValidationMode,
}

/// The treatment of a client without a valid certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ValidationMode {
    /// The handshake fails.
    #[default]
    AllowValidOnly,
    /// The client is accepted.
    AllowInsecureFallback,
}

/// A reference to a Secret or a ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct CertificateRef {
    /// The API group. Default: core.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// The kind of the object. Default: `ConfigMap` in `caCertificateRefs`, and else `Secret`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: Option<String>,
    /// The name of the object.
    pub name: String,
    /// The namespace of the object. Another namespace needs a ReferenceGrant. Default: that of
    /// the referrer.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
}

impl CertificateRef {
    /// Returns the referenced object, or `None` if it has none of the `kinds`. The first of them is
    /// the default.
    pub fn target(&self, kinds: &[Kind], namespace: &str) -> Option<ObjectKey> {
        let written = self.kind.as_deref();
        let mut kinds = kinds.iter();
        let kind = kinds.find(|kind| written.is_none_or(|written| written == kind.name()))?;
        let namespace = self.namespace.as_deref().unwrap_or(namespace);
        let name = Name::new(namespace, self.name.as_str());
        self.group.is_empty().then(|| ObjectKey::new(*kind, name))
    }
}
