//! Gateway API's `BackendTLSPolicy`: TLS origination to an `ExternalService`.
//!
//! The types accept every field of the API, supported or not. A Kubernetes policy that failed to
//! parse would be absent, and its requests would leave in plaintext. An unusable one fails them.

use std::collections::BTreeMap;

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::external_service::EXTERNAL_GROUP;
use super::{Kind, StringFormat, is_default, ordered};

/// The option that holds the trusted certificates, in PEM.
pub const CA_OPTION: &str = "maille.dev/ca-certificates";

/// Makes sidecars send the HTTP requests for an ExternalService over TLS. The server's certificate
/// is always verified. A policy that targets no ExternalService is left to other controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BackendTlsPolicySpec {
    /// The ExternalServices in the policy's namespace. Targets of other kinds are ignored.
    #[schemars(length(min = 1))]
    pub target_refs: Vec<BackendTlsTarget>,
    /// How the server's certificate is verified.
    pub validation: BackendTlsValidation,
    /// `maille.dev/ca-certificates` holds PEM certificates, which are trusted instead of the
    /// system's. Other options are ignored.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("keyFormat" = StringFormat::AnnotationKey))]
    pub options: BTreeMap<String, String>,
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
    /// Not supported: requests fail if it is set. Use `options` for a private CA.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificate_refs: Vec<CaCertificateRef>,
    /// Not supported: requests fail if it is set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subject_alt_names: Vec<SubjectAltName>,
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

impl BackendTlsPolicySpec {
    /// Returns the certificates to trust, or the reason why no server can be verified.
    pub fn trusted_roots(&self) -> Result<TrustedRoots, TlsPolicyError> {
        let error = |reason: &'static str, field: &str, message: &str| TlsPolicyError {
            reason,
            path: format!("spec.{field}"),
            message: message.to_owned(),
        };
        let (validation, no_roots) = (&self.validation, "NoValidCACertificate");
        if !validation.subject_alt_names.is_empty() {
            let message = "is not supported; set `hostname` to a name in the certificate";
            return Err(error("Invalid", "validation.subjectAltNames", message));
        }
        if !validation.ca_certificate_refs.is_empty() {
            let message = format!("is not supported; put the PEM in the option `{CA_OPTION}`");
            return Err(error(no_roots, "validation.caCertificateRefs", &message));
        }
        if let Some(pem) = self.options.get(CA_OPTION) {
            let message = format!("`{CA_OPTION}` must hold one or more valid PEM certificates");
            let pinned = parse_roots(pem).map(TrustedRoots::Pinned);
            return pinned.ok_or_else(|| error(no_roots, "options", &message));
        }
        if validation.well_known_ca_certificates == "System" {
            return Ok(TrustedRoots::System);
        }
        let message = format!("set it to `System`, or set the option `{CA_OPTION}`");
        let field = "validation.wellKnownCACertificates";
        Err(error("Invalid", field, &message))
    }
}

fn parse_roots(pem: &str) -> Option<Vec<CertificateDer<'static>>> {
    let roots = CertificateDer::pem_slice_iter(pem.as_bytes());
    let roots: Vec<CertificateDer<'static>> = roots.collect::<Result<_, _>>().ok()?;
    let are_valid = roots
        .iter()
        .all(|root| webpki::anchor_from_trusted_cert(root).is_ok());
    (are_valid && !roots.is_empty()).then_some(roots)
}
