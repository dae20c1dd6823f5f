//! Core v1 `Secret` and `ConfigMap`, of which the mesh stores only certificates, and a sealed
//! key, list of headers or htpasswd file.
//!
//! A manifest has these values in `data`. The stored JSON has them in `spec`, like every kind. No
//! type here that can be serialized holds a plaintext key.

use std::fmt;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xds_api::htpasswd::{self, HtpasswdError, USERS_ID_PREFIX};
use xds_api::runtime::pem;
use xds_api::text;
use zeroize::Zeroizing;

use super::{is_default, ordered};

/// The key of a Secret with the headers of span exports.
pub const HEADERS_KEY: &str = "otlp-headers";
/// The key of a Secret with an htpasswd file, as in ingress-nginx.
pub const USERS_KEY: &str = "auth";
/// The key of a Secret with the MAC key of an ACME server's external account, in base64url.
pub const ACME_HMAC_KEY: &str = "acme-hmac";
/// The key of a Secret with the revocation lists for its `ca.crt`, as in ingress-nginx.
pub const CRL_KEY: &str = "ca.crl";
/// The stored form of revocation lists that cannot be parsed.
const INVALID_CRL: &str = "invalid";

/// A certificate and its private key for a Gateway, CA certificates, headers for the trace
/// collector, or an htpasswd file. The values are in `data`, in base64, or in `stringData`. Other
/// keys are not stored, and a Secret with none of these keys is skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct SecretSpec {
    /// The certificate chain in PEM, leaf first.
    #[serde(rename = "tls.crt", default, skip_serializing_if = "is_default")]
    pub certificate: String,
    /// The private key in PEM: RSA, ECDSA or Ed25519. It is stored encrypted, and never shown.
    /// Default: the stored key, if it matches `tls.crt`.
    // This field holds only the output of `identity::KeySealer`.
    #[serde(rename = "tls.key", default, skip_serializing_if = "is_default")]
    pub sealed_key: String,
    /// CA certificates in PEM, for the validation of clients.
    #[serde(rename = "ca.crt", default, skip_serializing_if = "is_default")]
    pub ca_certificate: String,
    /// Revocation lists in PEM, for the clients that `ca.crt` validates.
    #[serde(rename = "ca.crl", default, skip_serializing_if = "is_default")]
    pub ca_crl: String,
    /// The headers for `tracing.headersFrom` of MeshSettings, as `name=value` pairs with commas
    /// between them. They are stored encrypted, and never shown. Ignored beside `tls.crt`.
    // This field holds only the output of `identity::KeySealer`.
    #[serde(rename = "otlp-headers", default, skip_serializing_if = "is_default")]
    pub sealed_headers: String,
    /// An htpasswd file for a BasicAuthPolicy, with bcrypt, apr1 or SHA hashes. It is stored
    /// encrypted, and never shown. Ignored beside `tls.crt` or `otlp-headers`.
    // This field holds only the output of `identity::KeySealer`.
    #[serde(rename = "auth", default, skip_serializing_if = "is_default")]
    pub sealed_users: String,
    /// The MAC key for `acme.externalAccount` of GatewayParameters, in base64url. It is stored
    /// encrypted, and never shown. Ignored beside `tls.crt`, `otlp-headers` or `auth`.
    // This field holds only the output of `identity::KeySealer`.
    #[serde(rename = "acme-hmac", default, skip_serializing_if = "is_default")]
    pub sealed_hmac: String,
    /// The first line of the htpasswd file that was left out, and why.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub skipped_users: Option<String>,
    /// The SHA-256 of the leaf's SubjectPublicKeyInfo, in hex.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub key_id: String,
    /// Why the certificate or the key cannot be used. Set only on Kubernetes Secrets, because
    /// `maille apply` rejects the object.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub problem: Option<String>,
}

/// CA certificates for a Gateway or a BackendTLSPolicy. The value is in `data`. Other keys are not
/// stored, and a ConfigMap without this key is skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ConfigMapSpec {
    /// CA certificates in PEM.
    #[serde(rename = "ca.crt", default, skip_serializing_if = "is_default")]
    pub ca_certificate: String,
}

impl ConfigMapSpec {
    /// Builds the spec from the value of `ca.crt`. Keeps only certificates, and none if one of them
    /// is invalid.
    pub fn read(ca: &[u8]) -> Self {
        Self {
            ca_certificate: to_pem(&parse_roots(ca).unwrap_or_default()),
        }
    }
}

/// A plaintext private key in DER, list of headers or htpasswd file, on its way to being sealed. It
/// is zeroized on drop.
#[derive(Clone)]
pub struct PrivateKey(Zeroizing<Vec<u8>>, SealedField);

/// The field of a [`SecretSpec`] that receives a sealed value.
#[derive(Clone, Copy)]
enum SealedField {
    Key,
    Headers,
    Users,
    Hmac,
}

impl PrivateKey {
    /// Returns the key in PKCS #8, PKCS #1 or SEC1, or the text of the other values.
    pub fn der(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

impl SecretSpec {
    /// Builds the spec from the values of `tls.crt`, `tls.key` and `ca.crt`. Also returns the key,
    /// if it matches the certificate. The caller must seal it into the spec.
    pub fn read(
        certificate: Option<&[u8]>,
        key: Option<&[u8]>,
        ca: Option<&[u8]>,
    ) -> (Self, Option<PrivateKey>) {
        let mut spec = Self {
            ca_certificate: ConfigMapSpec::read(ca.unwrap_or_default()).ca_certificate,
            ..Self::default()
        };
        if certificate.is_none() && key.is_none() {
            return (spec, None);
        }
        let read = spec.read_pair(certificate.unwrap_or_default(), key);
        spec.problem = read.as_ref().err().map(|problem| (*problem).to_owned());
        (spec, read.unwrap_or_default())
    }

    /// Stores the value of [`CRL_KEY`]. One that is invalid is marked, for the status.
    pub fn read_revocation_lists(&mut self, text: &[u8]) {
        self.ca_crl = parse_crls(text).map_or_else(
            || INVALID_CRL.to_owned(),
            |lists| lists.iter().map(|der| pem::revocation_list(der)).collect(),
        );
    }

    /// Returns the revocation lists, or `None` if they are invalid.
    pub fn revocation_lists(&self) -> Option<Vec<CertificateRevocationListDer<'static>>> {
        if self.ca_crl.is_empty() {
            return Some(Vec::new());
        }
        parse_crls(self.ca_crl.as_bytes())
    }

    /// Checks the value of [`HEADERS_KEY`], and returns it for the caller to seal into the spec.
    /// Returns `None` if the Secret has a certificate.
    pub fn read_headers(&mut self, file: &[u8]) -> Option<PrivateKey> {
        if !self.certificate.is_empty() || self.problem.is_some() {
            return None;
        }
        if let Err(problem) = xds_api::otlp::parse_headers(file) {
            self.problem = Some(problem.to_owned());
            return None;
        }
        // Proxies of 0.5.0 read only UTF-8, and other bytes for the same file would change its ID.
        let utf8 = match str::from_utf8(file) {
            Ok(_) => file.to_vec(),
            Err(_) => text::decode(file).ok()?.into_bytes(),
        };
        Some(PrivateKey(Zeroizing::new(utf8), SealedField::Headers))
    }

    /// Checks the value of [`USERS_KEY`], and returns it for the caller to seal into the spec.
    /// Ignores a value without any hash, because other programs use this key too.
    /// An invalid line costs only its own user the access.
    pub fn read_users(&mut self, file: &[u8]) -> Option<PrivateKey> {
        if !self.certificate.is_empty() || self.problem.is_some() {
            return None;
        }
        let Err(error) = htpasswd::parse(file) else {
            return Some(PrivateKey(
                Zeroizing::new(file.to_vec()),
                SealedField::Users,
            ));
        };
        if matches!(error, HtpasswdError::Line(_) | HtpasswdError::Cost(_)) {
            // Older gateways reject a file with such a line.
            let usable = Zeroizing::new(htpasswd::without_invalid_lines(file));
            if htpasswd::parse(&usable).is_ok() {
                self.skipped_users = Some(format!("a user cannot log in, because {error}"));
                return Some(PrivateKey(usable, SealedField::Users));
            }
        }
        self.problem = (error != HtpasswdError::NoUsers).then(|| error.to_string());
        None
    }

    /// Decodes the value of [`ACME_HMAC_KEY`], and returns it for the caller to seal into the spec.
    pub fn read_hmac(&mut self, file: &[u8]) -> Option<PrivateKey> {
        if !self.certificate.is_empty() || self.problem.is_some() {
            return None;
        }
        let text = Zeroizing::new(text::decode(file).unwrap_or_default());
        // Authorities issue these keys in either alphabet, and with or without padding.
        let letters = text
            .as_bytes()
            .trim_ascii()
            .iter()
            .filter(|it| **it != b'=')
            .map(|it| match it {
                b'+' => b'-',
                b'/' => b'_',
                other => *other,
            });
        let key = URL_SAFE_NO_PAD.decode(Zeroizing::new(Vec::from_iter(letters)));
        let key = key.ok().filter(|it| !it.is_empty());
        let problem = "`acme-hmac` must hold the key in base64url, as the authority has issued it";
        self.problem = key.is_none().then(|| problem.to_owned());
        key.map(|key| PrivateKey(Zeroizing::new(key), SealedField::Hmac))
    }

    /// Returns the ID of the htpasswd file, if there is one. It reveals nothing about the text.
    pub fn users_id(&self) -> Option<String> {
        let digest = || sha256_hex(self.sealed_users.as_bytes());
        (!self.sealed_users.is_empty()).then(|| format!("{USERS_ID_PREFIX}{}", digest()))
    }

    /// Stores the sealed form of `value` in its field.
    pub fn set_sealed(&mut self, value: &PrivateKey, sealed: String) {
        match value.1 {
            SealedField::Key => self.sealed_key = sealed,
            SealedField::Headers => self.sealed_headers = sealed,
            SealedField::Users => self.sealed_users = sealed,
            SealedField::Hmac => self.sealed_hmac = sealed,
        }
    }

    /// Returns the fields that can hold a sealed value.
    pub fn sealed_fields(&mut self) -> [&mut String; 4] {
        [
            &mut self.sealed_key,
            &mut self.sealed_headers,
            &mut self.sealed_users,
            &mut self.sealed_hmac,
        ]
    }

    /// Returns the sealed value, of which a Secret has at most one.
    pub fn sealed(&self) -> &str {
        let mut fields = [
            &self.sealed_key,
            &self.sealed_headers,
            &self.sealed_users,
            &self.sealed_hmac,
        ]
        .into_iter();
        fields.find(|it| !it.is_empty()).map_or("", String::as_str)
    }

    /// Returns the ID of the headers, if there are any. It reveals nothing about their text.
    pub fn headers_id(&self) -> Option<String> {
        let digest = sha256_hex(self.sealed_headers.as_bytes());
        (!self.sealed_headers.is_empty())
            .then(|| format!("{}{digest}", xds_api::otlp::HEADERS_ID_PREFIX))
    }

    /// The errors are constants, so that they cannot quote a key.
    fn read_pair(
        &mut self,
        certificate: &[u8],
        key: Option<&[u8]>,
    ) -> Result<Option<PrivateKey>, &'static str> {
        let invalid = "`tls.crt` must hold X.509 v3 certificates in PEM, leaf first, each with intact BEGIN and END lines";
        let chain: Vec<CertificateDer<'_>> = pem::stored::all(certificate).ok_or(invalid)?;
        let leaf = webpki::EndEntityCert::try_from(&chain[0]).map_err(|_| invalid)?;
        let public_key = leaf.subject_public_key_info();
        // Encoded again, because `tls.crt` sometimes holds the key too.
        self.certificate = to_pem(&chain);
        self.key_id = sha256_hex(public_key.as_ref());
        let Some(key) = key else {
            return Ok(None);
        };
        let key: PrivateKeyDer<'_> = pem::stored::first(key)
            .ok_or("`tls.key` must hold an unencrypted private key in PEM")?;
        let signer = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).map_err(
            |_| "`tls.key` is not supported; use RSA with at least 2048 bits, ECDSA or Ed25519",
        )?;
        if signer.public_key().as_deref() != Some(public_key.as_ref()) {
            return Err(
                "`tls.key` does not belong to the first certificate in `tls.crt`; use the matching key, and put the leaf before its issuers",
            );
        }
        Ok(Some(PrivateKey(
            Zeroizing::new(key.secret_der().to_vec()),
            SealedField::Key,
        )))
    }

    /// Returns the certificate chain, leaf first.
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        pem::stored::all(self.certificate.as_bytes()).unwrap_or_default()
    }

    /// Returns why the Secret cannot identify a Gateway, if it cannot.
    pub fn key_problem(&self) -> Option<&str> {
        let is_incomplete = self.certificate.is_empty() || self.sealed_key.is_empty();
        let incomplete = is_incomplete.then_some("it needs both `tls.crt` and `tls.key`");
        self.problem.as_deref().or(incomplete)
    }
}

/// Parses one or more trust anchors. Returns `None` if there is none, or if one is invalid.
pub fn parse_roots(text: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    pem::stored::all::<CertificateDer<'static>>(text).filter(|roots| {
        let mut roots = roots.iter();
        roots.all(|root| webpki::anchor_from_trusted_cert(root).is_ok())
    })
}

/// Parses one or more revocation lists. Returns `None` if there is none, or if one is invalid.
fn parse_crls(text: &[u8]) -> Option<Vec<CertificateRevocationListDer<'static>>> {
    let lists: Vec<CertificateRevocationListDer<'static>> = pem::stored::all(text)?;
    let is_valid = |der: &[u8]| webpki::OwnedCertRevocationList::from_der(der).is_ok();
    lists.iter().all(|der| is_valid(der)).then_some(lists)
}

fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    let blocks = certificates.iter().map(|der| pem::certificate(der));
    blocks.collect()
}

fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes))
}
