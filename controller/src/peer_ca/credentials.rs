//! A controller's own peer certificate: made from the peer CA, good for a day, renewed while everything runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tracing::{debug, warn};

use super::secrets::{Secrets, SecretsError};
use super::verify::{Accepted, PeerIdentity, PeerVerifier};
use crate::pki::{self, BACKDATE, Names, P256Key, Purpose, Term, now};
use crate::supervise::Stage;
use crate::telemetry::full_text;
use crate::tls::{self, ALPN_H2, RotatingCertificate};

/// The DNS name in every peer certificate: what peers and the CLI expect, whatever address they dialled.
pub const SERVER_NAME: &str = "maille-controller";
/// A peer certificate's life. A stolen host is out of the cluster after a day.
const LIFETIME: i64 = 24 * 3600;
/// After so long the certificate is made anew and the secrets are read again, seconds: far below the lifetime, so that many
/// failures in a row (a secret store that is away) hurt nobody.
const RENEWAL: i64 = 3600;
/// How often the clock is looked at: somebody may set it.
const LOOK: Duration = Duration::from_secs(60);

/// The two TLS configurations between controllers. Cheap to clone; both renew by themselves.
#[derive(Debug, Clone)]
pub struct PeerTls {
    /// For the peer port: demands a certificate of a controller of this cluster.
    pub server: Arc<ServerConfig>,
    /// For calls to peers: expects `SERVER_NAME` and a controller of this cluster.
    pub client: Arc<ClientConfig>,
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    directory: PathBuf,
    identity: PeerIdentity,
    certificate: Arc<RotatingCertificate>,
    /// When the certificate was made, Unix seconds by the clock of that time.
    made_at: AtomicI64,
    peers: Arc<PeerVerifier>,
    admins: Arc<PeerVerifier>,
}

impl PeerTls {
    /// Makes this controller's first certificate. `directory` is the secrets directory, read again at each renewal;
    /// `data_directory_id` binds the certificate to the data directory.
    pub fn new(
        secrets: &Secrets,
        directory: &Path,
        name: &str,
        data_directory_id: &str,
    ) -> Result<Self, SecretsError> {
        let identity = PeerIdentity {
            cluster_id: secrets.cluster_id().to_owned(),
            name: name.to_owned(),
            directory: data_directory_id.to_owned(),
        };
        let accepted = Accepted::Peers(identity.cluster_id.clone());
        let damaged = |reason| SecretsError::Damaged {
            path: directory.join(super::names::CA_CERTIFICATE),
            reason,
        };
        let peers = PeerVerifier::new(secrets.roots(), accepted).map_err(damaged)?;
        let admins = PeerVerifier::new(secrets.roots(), Accepted::Anybody).map_err(damaged)?;
        let certificate = RotatingCertificate::empty();
        let inner = Arc::new(Inner {
            directory: directory.to_owned(),
            identity,
            certificate,
            made_at: AtomicI64::default(),
            peers,
            admins,
        });
        inner.renew(secrets, now())?;
        Ok(Self {
            server: Arc::new(inner.server(&inner.peers)),
            client: Arc::new(inner.client()),
            inner,
        })
    }

    /// Whom this controller's certificate names.
    pub fn identity(&self) -> &PeerIdentity {
        &self.inner.identity
    }

    /// Keeps the certificate fresh until the stage stops.
    pub fn keep_fresh(&self, stage: &Stage) {
        let (peer_tls, stopping) = (self.clone(), stage.stopping());
        stage.vital("peer certificate", async move {
            let mut last_failure = String::new();
            loop {
                tokio::select! {
                    () = stopping.cancelled() => return,
                    () = tokio::time::sleep(LOOK) => {}
                }
                let failure = match peer_tls.look(now()) {
                    Ok(()) => String::new(),
                    Err(failure) => full_text(&failure),
                };
                if !failure.is_empty() && failure != last_failure {
                    warn!(
                        failure,
                        "cannot renew the peer certificate; keeping the current one"
                    );
                }
                last_failure = failure;
            }
        });
    }

    /// Makes the certificate anew where it is due by a clock that says `now`, Unix seconds.
    pub(super) fn look(&self, now: i64) -> Result<(), SecretsError> {
        let made_at = self.inner.made_at.load(Ordering::Relaxed);
        // A clock that was set back may stand before the certificate's first second.
        if (made_at - BACKDATE..made_at + RENEWAL).contains(&now) {
            return Ok(());
        }
        let secrets = Secrets::load(&self.inner.directory)?;
        self.inner.renew(&secrets, now)?;
        debug!("renewed the peer certificate");
        Ok(())
    }
}

/// For the admin port: the same certificate and roots, and any client that chains to them. Who it is decides each call.
pub fn admin_server_config(peer_tls: &PeerTls) -> Arc<ServerConfig> {
    Arc::new(peer_tls.inner.server(&peer_tls.inner.admins))
}

impl Inner {
    fn renew(&self, secrets: &Secrets, now: i64) -> Result<(), SecretsError> {
        let damaged = |path: &str, reason: String| SecretsError::Damaged {
            path: self.directory.join(path),
            reason,
        };
        let (ca, ca_key) = secrets.signer();
        let names = Names {
            common_name: self.identity.name.clone(),
            uris: vec![self.identity.uri()],
            dns: vec![SERVER_NAME.to_owned()],
            ..Names::default()
        };
        let term = Term {
            not_before: now - BACKDATE,
            not_after: now + LIFETIME,
        };
        let make = || -> Result<_, Box<dyn std::error::Error>> {
            let key = P256Key::generate()?;
            let leaf = pki::issue(&names, Purpose::Leaf, term, &key, ca, ca_key)?;
            Ok((leaf, key))
        };
        let (leaf, key) =
            make().map_err(|failure| damaged(super::names::CA_KEY, failure.to_string()))?;
        for verifier in [&self.peers, &self.admins] {
            verifier
                .replace_roots(secrets.roots())
                .map_err(|reason| damaged(super::names::CA_CERTIFICATE, reason))?;
        }
        self.certificate.set(vec![leaf], key);
        self.made_at.store(now, Ordering::Relaxed);
        Ok(())
    }

    fn server(&self, verifier: &Arc<PeerVerifier>) -> ServerConfig {
        let mut config = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(tls::VERSIONS)
            .expect("aws-lc speaks TLS 1.3")
            .with_client_cert_verifier(Arc::clone(verifier) as _)
            .with_cert_resolver(Arc::clone(&self.certificate) as _);
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        // A resumed session would carry a certificate past its end or past a change of roots.
        config.send_tls13_tickets = 0;
        config
    }

    fn client(&self) -> ClientConfig {
        let mut config = ClientConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(tls::VERSIONS)
            .expect("aws-lc speaks TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&self.peers) as _)
            .with_client_cert_resolver(Arc::clone(&self.certificate) as _);
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        config
    }
}
