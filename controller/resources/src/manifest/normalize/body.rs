//! Reads Secrets, ConfigMaps and Namespaces, whose manifests have no `spec` that the mesh uses.
//!
//! The values are removed from the tree before it is validated, because validation errors quote
//! values. No message here does.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use xds_api::htpasswd::{self, HtpasswdError};
use xds_api::runtime::pem::{self, PemError};
use xds_api::text;
use zeroize::Zeroizing;

use super::{Skip, values};
use crate::kinds::namespace::NAME_LABEL;
use crate::kinds::secret::{ACME_HMAC_KEY, CRL_KEY, HEADERS_KEY, PrivateKey, USERS_KEY};
use crate::kinds::{ConfigMapSpec, SecretSpec};
use crate::manifest::node::{self, Node, NodeExt, Value};
use crate::manifest::problem::Findings;
use crate::{AnyObject, Kind};

const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";
const CA: &str = "ca.crt";

/// The values that were taken from a manifest.
pub(in crate::manifest) enum ManifestBody {
    None,
    Secret(Box<SecretSpec>, Option<PrivateKey>),
    ConfigMap(ConfigMapSpec),
}

impl ManifestBody {
    /// Puts the public values into the object, and returns the private key.
    pub(in crate::manifest) fn fill(self, object: &mut AnyObject) -> Option<PrivateKey> {
        match (self, object) {
            (Self::Secret(spec, key), AnyObject::Secret(object)) => {
                Arc::make_mut(object).spec = *spec;
                key
            }
            (Self::ConfigMap(spec), AnyObject::ConfigMap(object)) => {
                Arc::make_mut(object).spec = spec;
                None
            }
            _ => None,
        }
    }
}

/// Replaces the body of such an object with an empty `spec`. Does nothing for other kinds.
pub(in crate::manifest) fn take_body(
    node: &mut Node,
    kind: Kind,
    findings: &mut Findings,
) -> Result<ManifestBody, Skip> {
    let body = match kind {
        Kind::Secret => secret(node, findings)?,
        Kind::ConfigMap => config_map(node, findings)?,
        Kind::Namespace => namespace(node)?,
        _ => return Ok(ManifestBody::None),
    };
    // Deployment tools copy the whole manifest, with its key, into annotations.
    if let Some(metadata) = node.get_mut("metadata") {
        metadata.remove("annotations");
    }
    let unused = [
        "binaryData",
        "data",
        "immutable",
        "spec",
        "stringData",
        "type",
    ];
    node.retain(|key, _| !unused.contains(&key.name.as_str()));
    if let Value::Map(entries) = &mut node.value {
        entries.push(node::entry("spec", &json!({})));
    }
    Ok(body)
}

fn secret(node: &Node, findings: &mut Findings) -> Result<ManifestBody, Skip> {
    let values = [CERTIFICATE, KEY, CA, HEADERS_KEY, ACME_HMAC_KEY]
        .map(|name| value(node, "stringData", "data", name, findings));
    // Other programs use this key too, so only an htpasswd file counts.
    let users = value(
        node,
        "stringData",
        "data",
        USERS_KEY,
        &mut Findings::default(),
    );
    let users = users.filter(|file| htpasswd::parse(file).err() != Some(HtpasswdError::NoUsers));
    if values.iter().all(Option::is_none) && users.is_none() && findings.errors.is_empty() {
        return Err(Skip(
            "not a mesh resource unless it has tls.crt or ca.crt, or otlp-headers, or an htpasswd file with bcrypt, apr1 or SHA hashes as auth",
        ));
    }
    let [certificate, key, ca, headers, hmac] =
        values.each_ref().map(|it| it.as_deref().map(|it| &**it));
    let lists = value(
        node,
        "stringData",
        "data",
        CRL_KEY,
        &mut Findings::default(),
    );
    let field = if node.get("data").is_some() {
        "data"
    } else {
        "stringData"
    };
    let errors = [
        (
            CERTIFICATE,
            certificate.and_then(|file| pem::parse_certificates(file).err()),
        ),
        (KEY, key.and_then(|file| pem::parse_private_key(file).err())),
        (CA, ca.and_then(|file| pem::parse_certificates(file).err())),
        (
            CRL_KEY,
            lists
                .as_ref()
                .and_then(|file| pem::parse_revocation_lists(file).err()),
        ),
        (
            USERS_KEY,
            users
                .as_ref()
                .and_then(|file| text::decode(file).err().map(PemError::Text)),
        ),
    ];
    for (name, error) in errors {
        report_malformed(node, field, name, error, findings);
    }
    let (mut spec, key) = SecretSpec::read(certificate, key, ca);
    if let Some(lists) = lists {
        spec.read_revocation_lists(&lists);
    }
    let reason = if spec.problem.is_some() {
        "InvalidCertificateRef: "
    } else {
        ""
    };
    let key = key.or_else(|| spec.read_headers(headers?));
    let key = key.or_else(|| spec.read_users(&users?));
    let key = key.or_else(|| spec.read_hmac(hmac?));
    if let Some(problem) = spec.problem.as_ref().filter(|_| findings.errors.is_empty()) {
        let message = format!("{reason}{problem}");
        findings.error(node.position_of(field), field, message);
    }
    if let Some(message) = &spec.skipped_users {
        findings.warning(node.position_of(field), field, message);
    }
    if ca.is_some() && spec.ca_certificate.is_empty() {
        report_invalid_ca(node, field, findings);
    }
    Ok(ManifestBody::Secret(Box::new(spec), key))
}

fn config_map(node: &Node, findings: &mut Findings) -> Result<ManifestBody, Skip> {
    let ca = value(node, "data", "binaryData", CA, findings);
    let ca = ca.ok_or(Skip("not a mesh resource unless it has ca.crt"))?;
    let spec = ConfigMapSpec::read(&ca);
    report_malformed(
        node,
        "data",
        CA,
        pem::parse_certificates(&ca).err(),
        findings,
    );
    if node.get("data").is_some_and(|it| it.get(CRL_KEY).is_some()) {
        let message = "`ca.crl` has no effect in a ConfigMap; use a Secret";
        findings.warning(node.position_of("data"), "data", message);
    }
    if spec.ca_certificate.is_empty() {
        report_invalid_ca(node, "data", findings);
    }
    Ok(ManifestBody::ConfigMap(spec))
}

/// Rejects a value that only the reader of stored values would accept, or would read in part. A
/// value without any block gets the error of its key, which says what belongs there.
fn report_malformed(
    node: &Node,
    field: &str,
    name: &str,
    error: Option<PemError>,
    findings: &mut Findings,
) {
    if let Some(error) = error.filter(|error| !matches!(error, PemError::Missing(_))) {
        findings.error(node.position_of(field), field, format!("`{name}`: {error}"));
    }
}

fn report_invalid_ca(node: &Node, field: &str, findings: &mut Findings) {
    let message = "InvalidCACertificateRef: `ca.crt` must hold X.509 certificates in PEM";
    findings.error(node.position_of(field), field, message);
}

fn namespace(node: &mut Node) -> Result<ManifestBody, Skip> {
    let skip = || Skip("not a mesh resource unless it has labels");
    let metadata = node.get_mut("metadata").ok_or_else(skip)?;
    let labels = metadata.get_mut("labels").ok_or_else(skip)?;
    labels.remove(NAME_LABEL);
    if values::is_empty(labels) {
        return Err(skip());
    }
    Ok(ManifestBody::None)
}

/// Returns the value of a key in the map `plain`, or else in the map `encoded`, which is in base64.
/// An empty value counts as absent: cert-manager writes such a `ca.crt`.
fn value(
    node: &Node,
    plain: &str,
    encoded: &str,
    name: &str,
    findings: &mut Findings,
) -> Option<Zeroizing<Vec<u8>>> {
    let (field, value) = [plain, encoded].into_iter().find_map(|field| {
        let value = node.get(field)?.get(name)?;
        (!values::is_empty(value)).then_some((field, value))
    })?;
    let bytes = value.text().and_then(|text| {
        if field == plain {
            return Some(text.as_bytes().to_vec());
        }
        let compact = Zeroizing::new(text.split_whitespace().collect::<String>());
        STANDARD.decode(compact.as_bytes()).ok()
    });
    if bytes.is_none() {
        let message = format!("`{name}` must be PEM text in `{plain}`, or base64 in `{encoded}`");
        findings.error(value.position, field, message);
    }
    bytes.map(Zeroizing::new)
}
