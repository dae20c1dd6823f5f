//! Admin credentials: the client certificate, and the CA for verifying controllers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use xds_api::runtime::pem;
use xds_api::text;

use super::NextCredentials;
use crate::failure::{Exit, Failure, Outcome};

/// The hint for renewing the admin certificate of a mesh on hosts.
pub const RENEWAL: &str = "to issue a new one, run `maille-controller admin-certificate --secrets DIR --admin-dir NEW --admin-name NAME --endpoint HOST:PORT` on a host that has the secrets";
/// Long, because the person who has the secrets may be away for weeks.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 3600);

/// An administrator's TLS credentials.
#[derive(Clone, Debug)]
pub struct Credentials {
    tls: Arc<ClientConfig>,
    expires_at: Timestamp,
    /// The admin directory, unless the credentials come from Kubernetes.
    directory: Option<PathBuf>,
}

impl Credentials {
    /// Reads `client.crt`, `client.key`, `ca.crt` and `endpoints` (one `host:port` per line, `#`
    /// starts a comment).
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub(crate) fn load(directory: &Path) -> Outcome<(Credentials, Vec<String>)> {
        NextCredentials::repair(directory)?;
        let mut credentials = Credentials::read(&directory.display().to_string(), |name| {
            read(&directory.join(name))
        })?;
        credentials.directory = Some(directory.to_owned());
        let path = directory.join("endpoints");
        let endpoints = text::read(&path)
            .map_err(|error| unreadable(&path, error))?
            .split(['\r', '\n'])
            .map(|line| {
                line.split('#')
                    .next()
                    .unwrap_or_default()
                    .trim()
                    .to_string()
            })
            .filter(|line| !line.is_empty())
            .collect();
        Ok((credentials, endpoints))
    }

    /// Loads `client.crt`, `client.key` and `ca.crt` through `read`. Errors name them by `source`.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub(super) fn read(
        source: &str,
        read: impl Fn(&str) -> Outcome<Vec<u8>>,
    ) -> Outcome<Credentials> {
        let certificates = |name: &str| {
            pem::parse_certificates(&read(name)?)
                .map_err(|error| corrupt(&format!("{name} of {source}")).caused_by(error))
        };
        let chain = certificates("client.crt")?;
        let roots = certificates("ca.crt")?;
        let expires_at = x509_parser::parse_x509_certificate(&chain[0])
            .map(|(_, leaf)| leaf.validity().not_after.timestamp())
            .map_err(|error| corrupt(&format!("client.crt of {source}")).caused_by(error))?;
        let key = pem::parse_private_key(&read("client.key")?)
            .map_err(|error| corrupt(&format!("client.key of {source}")).caused_by(error))?;
        let tls = config(chain, key, roots).map_err(|error| corrupt(source).caused_by(error))?;
        Ok(Credentials {
            tls: Arc::new(tls),
            directory: None,
            expires_at: Timestamp::from_second(expires_at).unwrap_or(Timestamp::MAX),
        })
    }

    /// Returns the admin directory from which the credentials were loaded.
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    /// Returns when the certificate expires.
    pub fn expires_at(&self) -> Timestamp {
        self.expires_at
    }

    /// Returns whether the certificate is due for renewal.
    pub fn expires_soon(&self, now: Timestamp) -> bool {
        self.expires_at < now + EXPIRY_WARNING
    }

    /// Returns a warning if the certificate expires soon.
    ///
    /// # Errors
    /// The certificate has expired, so every controller would reject it.
    pub(super) fn expiry_warning(&self, now: Timestamp) -> Outcome<Option<String>> {
        if self.expires_at <= now {
            let message = format!("your admin certificate expired on {}", self.expires_at);
            return Err(Failure::new(Exit::Denied, message).hint(RENEWAL));
        }
        let warning = || {
            let expires_at = self.expires_at;
            format!("warning: your admin certificate expires on {expires_at}; {RENEWAL}")
        };
        Ok(self.expires_soon(now).then(warning))
    }

    pub(super) fn tls(&self) -> &Arc<ClientConfig> {
        &self.tls
    }
}

fn config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Vec<CertificateDer<'static>>,
) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(xds_api::runtime::crypto::provider());
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root)?;
    }
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(store)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn read(file: &Path) -> Outcome<Vec<u8>> {
    std::fs::read(file).map_err(|error| unreadable(file, error))
}

fn unreadable(file: &Path, error: io::Error) -> Failure {
    let (exit, next) = match error.kind() {
        io::ErrorKind::PermissionDenied => (
            Exit::Denied,
            "only the file's owner can read the key; if root copied the admin directory here, use `chown -R` to give it to your user",
        ),
        _ => (
            Exit::NotFound,
            "copy the admin directory that `maille-controller init` wrote and pass --admin DIR, or pass --socket PATH on a controller's host; for controllers on Kubernetes, pass --context or --kubeconfig",
        ),
    };
    Failure::new(exit, format!("cannot read {}", file.display()))
        .caused_by(error)
        .hint(next)
}

fn corrupt(what: &str) -> Failure {
    Failure::new(Exit::Refused, format!("{what} is corrupt or not valid PEM"))
        .hint("copy it again from where `maille-controller init` wrote it")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn an_unreadable_key_gets_a_hint_about_ownership() {
        let failure = |kind: io::ErrorKind| unreadable(Path::new("client.key"), kind.into());
        let denied = failure(io::ErrorKind::PermissionDenied);
        assert_eq!(denied.exit(), Exit::Denied);
        assert!(denied.to_string().contains("chown -R"), "{denied}");
        assert_eq!(failure(io::ErrorKind::NotFound).exit(), Exit::NotFound);
    }

    #[test]
    fn the_admin_directory_is_read_as_editors_save_it() {
        let issued = rcgen::generate_simple_self_signed([]).unwrap();
        let files = [
            ("client.crt", issued.cert.pem()),
            ("client.key", issued.signing_key.serialize_pem()),
            ("ca.crt", issued.cert.pem()),
            ("endpoints", "c1:4702 # first\n\nc2:4702\n".to_owned()),
        ];
        for form in 0..4 {
            let directory = tempfile::tempdir().unwrap();
            for (name, text) in &files {
                let forms = xds_api::testing::saved_forms(&text.replace('\n', "\r\n"));
                std::fs::write(directory.path().join(name), &forms[form]).unwrap();
            }
            let (_, endpoints) = Credentials::load(directory.path()).unwrap();
            assert_eq!(endpoints, ["c1:4702", "c2:4702"]);
        }
    }

    #[test]
    fn warns_a_month_before_the_certificate_expires() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.not_after = date_time_ymd(2030, 6, 30);
        let certificate = params.self_signed(&key).unwrap().pem();
        let credentials = Credentials::read("a test", |name| {
            let text = match name {
                "client.key" => key.serialize_pem(),
                _ => certificate.clone(),
            };
            Ok(text.into_bytes())
        });
        let credentials = credentials.unwrap();
        let warning_on =
            |day: &str| credentials.expiry_warning(format!("{day}T12:00:00Z").parse().unwrap());
        assert_eq!(warning_on("2030-05-30").unwrap(), None);
        let warning = warning_on("2030-06-01").unwrap().unwrap();
        assert!(warning.contains("expires on 2030-06-30"), "{warning}");
        let expired = warning_on("2030-06-30").unwrap_err();
        assert_eq!(expired.exit(), Exit::Denied);
        assert!(expired.to_string().ends_with(RENEWAL), "{expired}");
    }
}
