//! The settings for certificates from an ACME server (RFC 8555).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Name;
use crate::kinds::{StringFormat, is_default, ordered};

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
    /// The account that the authority has given you, if its server requires one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub external_account: Option<ExternalAccount>,
}

/// An external account binding (RFC 8555 §7.3.4).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ExternalAccount {
    /// The identifier of the key.
    #[serde(rename = "keyID")]
    pub key_id: String,
    /// A Secret in the Gateway's namespace, whose key `acme-hmac` holds the MAC key.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub secret_name: String,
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

impl ExternalAccount {
    /// Returns the name of the Secret for a Gateway.
    pub fn secret(&self, gateway: &Name) -> Name {
        Name::new(gateway.namespace.as_str(), self.secret_name.as_str())
    }
}
