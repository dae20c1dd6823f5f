//! The way to a meshed endpoint: TCP to its mesh port, then mutual TLS in one form, the endpoint's identity demanded.

use super::connection::Server;
use super::pool::DialError;
use crate::metrics::Metrics;
use crate::net;
use crate::snapshot::MeshAddress;
use crate::tls::{self, Form, Mesh, Revision, Socket};
use rustls::{ClientConfig, CommonState};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;

/// One endpoint in one form.
#[derive(Debug)]
pub struct Secured {
    address: SocketAddr,
    target_port: u16,
    expected: Arc<str>,
    form: Form,
    mesh: watch::Receiver<Option<Arc<Mesh>>>,
    metrics: Metrics,
    /// Holds the endpoint's sessions as long as the certificate is the same.
    client: Mutex<Option<(Arc<Mesh>, Arc<ClientConfig>)>>,
    /// Whether the log has said that there is no TLS, since there was some.
    is_told: AtomicBool,
}

impl Secured {
    /// `target` is the application's address; the mesh port is dialled on the same host.
    pub fn new(
        target: SocketAddr,
        address: &MeshAddress,
        form: Form,
        mesh: watch::Receiver<Option<Arc<Mesh>>>,
        metrics: Metrics,
    ) -> Self {
        Self {
            address: SocketAddr::new(target.ip(), address.port),
            target_port: target.port(),
            expected: address.identity.clone(),
            form,
            mesh,
            metrics,
            client: Mutex::default(),
            is_told: AtomicBool::default(),
        }
    }

    /// Who is called.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the kind of HTTP/2 server on a connection with this TLS state.
    pub fn server(&self, state: &CommonState) -> Server {
        match self.form {
            Form::Native => Server::Proxy(Revision::of(state)),
            Form::Http2 | Form::Http1 | Form::Opaque => Server::Other,
        }
    }

    /// The certificate in force.
    pub fn mesh(&self) -> Option<Arc<Mesh>> {
        self.mesh.borrow().clone()
    }

    /// A new connection, and the certificate that it was made with. `limit` is for TCP and for TLS, each.
    pub async fn dial(&self, limit: Duration) -> Result<(TlsStream<Socket>, Arc<Mesh>), DialError> {
        let opened = self.open(limit).await;
        match &opened {
            Ok(_) => self.is_told.store(false, Ordering::Relaxed),
            // Every request may find it anew.
            Err(error @ DialError::Tls { cause, .. }) => {
                if !self.is_told.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, %cause, "cannot establish mTLS");
                }
            }
            Err(_) => {}
        }
        opened
    }

    async fn open(&self, limit: Duration) -> Result<(TlsStream<Socket>, Arc<Mesh>), DialError> {
        let (mesh, client) = self.client()?;
        let stream = net::connect(self.address, limit).await?;
        let handshake = async {
            let mut tls =
                tls::connect(mesh.deny_list(), client, self.target_port, stream, limit).await?;
            // Only a sidecar is known to send its SETTINGS before it has received anything.
            if self.form == Form::Native {
                tls::confirm(&mut tls, limit).await?;
            }
            Ok(tls)
        };
        let handshake = handshake.await;
        let outcome = match &handshake {
            Ok(tls) if tls::resumed(tls.get_ref().1) => "resumed",
            Ok(_) => "full",
            Err(_) => "failed",
        };
        self.metrics.handshake("client", outcome);
        let failed = |cause| DialError::Tls {
            address: self.address,
            cause,
        };
        Ok((handshake.map_err(failed)?, mesh))
    }

    fn client(&self) -> Result<(Arc<Mesh>, Arc<ClientConfig>), DialError> {
        let mesh = self.mesh().ok_or(DialError::NoCertificate)?;
        let mut kept = self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((made_from, client)) =
            kept.as_ref().filter(|(known, _)| Arc::ptr_eq(known, &mesh))
        {
            return Ok((made_from.clone(), client.clone()));
        }
        let client = mesh.client(&self.expected, self.form);
        let client = client.map_err(|cause| DialError::Tls {
            address: self.address,
            cause,
        })?;
        *kept = Some((mesh.clone(), client.clone()));
        Ok((mesh, client))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::snapshot::MeshForm;
    use crate::testing::apps::LIMIT;
    use crate::testing::pair::{SERVER, listener};
    use crate::testing::{Authority, Log};
    use tracing::Level;

    #[tokio::test]
    async fn the_log_says_once_that_an_endpoint_is_somebody_else() {
        let log = Log::new(Level::INFO);
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.mesh("demo", "other"));
        let mesh = MeshAddress {
            port: listener.local_addr().unwrap().port(),
            form: MeshForm::Native,
            identity: SERVER.into(),
        };
        let (_, certificate) = watch::channel(Some(Arc::new(authority.mesh("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let way = Secured::new(target, &mesh, Form::Native, certificate, Metrics::new());
        for _ in 0..3 {
            let accepting = async {
                let (stream, _) = net::accept(&listener).await;
                server.accept(stream).await.is_err()
            };
            let (dialled, is_refused) = tokio::join!(way.dial(LIMIT), accepting);
            assert!(dialled.is_err() && is_refused);
        }
        let text = log.text();
        assert_eq!(text.matches("cannot establish mTLS").count(), 1, "{text}");
    }
}
