//! Gateway API's `BackendTLSPolicy`: TLS origination to an `ExternalService` or a Service.
//!
//! The types accept every field of the API, supported or not. A Kubernetes policy that failed to
//! parse would be absent, and its requests would leave in plaintext. An unusable one fails them.

use std::collections::BTreeMap;

use rustls_pki_types::CertificateDer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::external_service::EXTERNAL_GROUP;
use super::{Kind, Object, StringFormat, is_default, ordered};
use crate::Name;

/// The option that holds the trusted certificates, in PEM.
pub const CA_OPTION: &str = "maille.dev/ca-certificates";

/// The option that names the Secret with the client certificate. The Secret consents with a label
/// of the same name, because workloads receive its key.
pub const CLIENT_CERTIFICATE_OPTION: &str = "maille.dev/client-certificate";

/// The option that makes proxies accept any certificate of a Service, if its value is `true`.
pub(crate) const SKIP_VERIFY_OPTION: &str = "maille.dev/insecure-skip-verify";

/// A `BackendTLSPolicy` object.
pub type BackendTlsPolicy = Object<BackendTlsPolicySpec>;

impl BackendTlsPolicy {
    /// Returns the Secret with the policy's client certificate, if it names one.
    pub fn client_secret(&self) -> Option<Name> {
        let name = self.spec.options.get(CLIENT_CERTIFICATE_OPTION)?;
        Some(Name::new(self.metadata.namespace.as_str(), name.as_str()))
    }
}

/// Makes proxies send the HTTP requests for an ExternalService or a Service over TLS. Sidecars use
/// only mTLS for a Service's meshed endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendTlsPolicySpec {
    /// The ExternalServices and Services in the policy's namespace. Other kinds are ignored.
    #[schemars(length(min = 1))]
    pub target_refs: Vec<BackendTlsTarget>,
    /// How the server's certificate is verified.
    pub validation: BackendTlsValidation,
    /// `maille.dev/ca-certificates` holds PEM certificates, which are trusted instead of the
    /// system's. `maille.dev/client-certificate` names a TLS Secret in the policy's namespace,
    /// whose certificate proxies present to an ExternalService. The Secret needs a label of that
    /// name with the value `true`. `maille.dev/insecure-skip-verify: "true"` makes proxies accept
    /// any certificate of a Service. Other options are ignored.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("keyFormat" = StringFormat::AnnotationKey))]
    pub options: BTreeMap<String, String>,
}

impl BackendTlsPolicySpec {
    /// Returns whether proxies accept any certificate of the targeted Services.
    pub fn skips_verification(&self) -> bool {
        let value = self.options.get(SKIP_VERIFY_OPTION);
        value.is_some_and(|value| value == "true")
    }
}

/// A reference to the target of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendTlsTarget {
    /// The API group, which is `maille.dev` for an ExternalService. Default: core.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// The kind of the target.
    pub kind: String,
    /// The name of the target.
    pub name: String,
    /// Restricts the policy to the port with this name. Default: all HTTP ports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub section_name: Option<String>,
}

impl BackendTlsTarget {
    /// Returns whether the target is an `ExternalService`.
    pub fn is_external(&self) -> bool {
        self.group == EXTERNAL_GROUP && self.kind == Kind::ExternalService.name()
    }

    /// Returns whether the target is a Service.
    pub fn is_service(&self) -> bool {
        self.group.is_empty() && self.kind == Kind::Service.name()
    }
}

/// The verification of a server's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendTlsValidation {
    /// The SNI, and the name that the certificate must have. If the `hosts` of the ExternalService
    /// match it, each request's own host is used instead, so that one policy covers a wildcard.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub hostname: String,
    /// `System` trusts the root certificates of the sidecar's operating system.
    #[serde(rename = "wellKnownCACertificates")]
    #[serde(default, skip_serializing_if = "is_default")]
    pub well_known_ca_certificates: String,
    /// The ConfigMaps in the policy's namespace whose `ca.crt` holds the trusted certificates.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificate_refs: Vec<CaCertificateRef>,
    /// Names of which the certificate must have one. `hostname` is then only the SNI.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subject_alt_names: Vec<SubjectAltName>,
}

impl BackendTlsValidation {
    /// Returns the DNS names among the `subjectAltNames`.
    pub fn dns_names(&self) -> Vec<String> {
        let names = self.subject_alt_names.iter();
        let names = names.filter(|name| name.name_type == "Hostname" && !name.hostname.is_empty());
        names.map(|name| name.hostname.clone()).collect()
    }

    /// Returns the URIs among the `subjectAltNames`.
    pub fn uris(&self) -> Vec<String> {
        let names = self.subject_alt_names.iter();
        let names = names.filter(|name| name.name_type == "URI" && !name.uri.is_empty());
        names.map(|name| name.uri.clone()).collect()
    }
}

/// A reference to an object with CA certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct CaCertificateRef {
    /// The API group. Default: core.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: String,
    /// The kind of the object.
    pub kind: String,
    /// The name of the object.
    pub name: String,
}

impl CaCertificateRef {
    /// Returns whether the object is a ConfigMap, which is the only supported kind.
    pub fn is_config_map(&self) -> bool {
        self.group.is_empty() && self.kind == Kind::ConfigMap.name()
    }
}

/// A name that a certificate must have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct SubjectAltName {
    /// `Hostname` or `URI`.
    #[serde(rename = "type")]
    pub name_type: String,
    /// The DNS name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: String,
    /// The URI.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uri: String,
}

/// The certificates that a policy trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustedRoots {
    /// Those of the sidecar's operating system.
    System,
    /// Only these.
    Pinned(Vec<CertificateDer<'static>>),
}

/// A problem of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsPolicyError {
    /// Gateway API's reason.
    pub reason: &'static str,
    /// The field path.
    pub path: String,
    /// The problem and how to fix it.
    pub message: String,
}
