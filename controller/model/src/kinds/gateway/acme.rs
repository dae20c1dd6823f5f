//! The settings for certificates from an ACME server (RFC 8555).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{StringFormat, is_default, ordered};

/// The first feature level at which controllers order certificates, and gateways answer challenges.
pub const ACME_LEVEL: u32 = 3;

/// The ACME server that issues a Gateway's certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AcmeIssuer {
    /// The `https` URL of the server's directory.
    pub directory: String,
    /// Whether you agree to the server's terms of service. Must be `true`.
    pub agree_to_terms: bool,
    /// The contact address of the account.
    #[serde(default, skip_serializing_if = "is_default")]
    pub email: Option<String>,
    /// The certificates in PEM that verify the server, in addition to the system's roots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificates: Option<String>,
}

/// The mesh-wide restrictions on ACME servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct AcmeSettings {
    /// Exceptions to the rule that the leader never connects to a loopback, link-local or cloud
    /// metadata address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub allowed_networks: Vec<String>,
}
