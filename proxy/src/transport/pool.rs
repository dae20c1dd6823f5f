//! One address that speaks HTTP/2: its connections, opened as they are needed and shared by all streams.

use super::connection::{Connection, Server, StreamLease};
use super::connector::Secured;
use crate::config::HttpLimits;
use crate::net::{ConnectError, Dialer};
use crate::supervise::Tasks;
use crate::tls::{Mesh, TlsError};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Connections to one address that take streams, each with 256: more WebSockets than a worker can carry.
const CONNECTIONS: usize = 1_024;
/// Why a stream cannot be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// No connection.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// No TLS. Never answered by trying without.
    #[error("TLS handshake with {address} failed")]
    Tls {
        /// Who was called.
        address: SocketAddr,
        /// What failed.
        #[source]
        cause: TlsError,
    },
    /// This workload has no certificate yet.
    #[error("this workload has no certificate yet")]
    NoCertificate,
    /// No HTTP/2.
    #[error("HTTP/2 handshake with {address} failed: {reason}")]
    Http2 {
        /// Who was called.
        address: SocketAddr,
        /// What failed.
        reason: String,
    },
    /// All connections are full.
    #[error("all {CONNECTIONS} connections to this endpoint have reached their stream limit")]
    Full,
}

/// One address.
#[derive(Debug)]
pub struct Peer {
    dial: Dial,
    limits: HttpLimits,
    tasks: Tasks,
    connections: Mutex<Vec<Open>>,
    /// Whoever holds it opens a connection; the others wait and look again. Inside: when the last attempt ended how.
    opening: Arc<tokio::sync::Mutex<Option<(Instant, DialError)>>>,
}

#[derive(Debug)]
struct Open {
    connection: Arc<Connection>,
    /// The certificate it was opened with: a renewed one moves new streams to a new connection.
    mesh: Option<Arc<Mesh>>,
}

#[derive(Debug)]
enum Dial {
    Plain(Dialer),
    Secured(Secured),
}

impl Peer {
    /// A meshed endpoint.
    pub fn secured(way: Secured, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Self::new(Dial::Secured(way), limits, tasks)
    }

    /// An application, or an endpoint outside the mesh.
    pub fn plain(dialer: Dialer, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Self::new(Dial::Plain(dialer), limits, tasks)
    }

    fn new(dial: Dial, limits: HttpLimits, tasks: Tasks) -> Arc<Self> {
        Arc::new(Self {
            dial,
            limits,
            tasks,
            connections: Mutex::default(),
            opening: Arc::default(),
        })
    }

    /// Returns the limits of its connections.
    pub fn limits(&self) -> HttpLimits {
        self.limits
    }

    /// The right to one stream, on a connection that is there or a new one. `limit` is for TCP and for TLS, each.
    pub async fn lease(self: &Arc<Self>, limit: Duration) -> Result<StreamLease, DialError> {
        match self.ready() {
            Some(lease) => Ok(lease),
            // Boxed: what waiting needs would be a part of every request's state.
            None => Box::pin(self.wait(limit)).await,
        }
    }

    async fn wait(self: &Arc<Self>, limit: Duration) -> Result<StreamLease, DialError> {
        let asked = Instant::now();
        let mut last = self.opening.clone().lock_owned().await;
        if let Some(lease) = self.ready() {
            return Ok(lease);
        }
        // Whoever waited while an attempt failed gets its error, else a dead address would be dialled once for each.
        if let Some((_, error)) = last.as_ref().filter(|(at, _)| *at >= asked) {
            return Err(error.clone());
        }
        let (tell, told) = oneshot::channel();
        let peer = self.clone();
        // It goes on without its caller: where requests have less time than a handshake takes, none would ever get a connection.
        self.tasks.spawn(async move {
            let opened = peer.open(limit).await;
            let error = opened.as_ref().err();
            *last = error.map(|error| (Instant::now(), error.clone()));
            tell.send(opened).ok();
        });
        let gone = ConnectError::Gone(io::ErrorKind::Interrupted);
        told.await.unwrap_or_else(|_| Err(gone.into()))
    }

    /// The right to one stream on a connection that is there.
    pub fn ready(&self) -> Option<StreamLease> {
        let now = self.dial.mesh_now();
        let same = |mesh: &Option<Arc<Mesh>>| match (mesh, &now) {
            (Some(mesh), Some(now)) => Arc::ptr_eq(mesh, now),
            (None, None) => true,
            // The certificate cannot be seen now; what was opened with one stays good.
            (Some(_), None) => true,
            (None, Some(_)) => false,
        };
        let mut connections = self.connections();
        // Those of an earlier certificate take no further streams. The ones that they have hold them.
        connections.retain(|open| !open.connection.closed() && same(&open.mesh));
        connections.iter().find_map(|open| open.connection.lease())
    }

    fn connections(&self) -> std::sync::MutexGuard<'_, Vec<Open>> {
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn open(&self, limit: Duration) -> Result<StreamLease, DialError> {
        if self.connections().len() >= CONNECTIONS {
            return Err(DialError::Full);
        }
        let broken = |address: SocketAddr| {
            move |error: h2::Error| DialError::Http2 {
                address,
                reason: error.to_string(),
            }
        };
        let (connection, mesh) = match &self.dial {
            Dial::Plain(dialer) => {
                let stream = dialer.connect(limit).await?;
                let address = stream
                    .peer_addr()
                    .map_err(|error| ConnectError::Gone(error.kind()))?;
                let opened =
                    Connection::open(stream, Server::Other, &self.limits, &self.tasks).await;
                (opened.map_err(broken(address))?, None)
            }
            Dial::Secured(way) => {
                let (tls, mesh) = way.dial(limit).await?;
                let server = way.server(tls.get_ref().1);
                let opened = Connection::open(tls, server, &self.limits, &self.tasks).await;
                (opened.map_err(broken(way.address()))?, Some(mesh))
            }
        };
        let lease = connection.lease().ok_or(DialError::Full)?;
        self.connections().push(Open { connection, mesh });
        Ok(lease)
    }
}

impl Dial {
    fn mesh_now(&self) -> Option<Arc<Mesh>> {
        match self {
            Self::Plain(_) => None,
            Self::Secured(way) => way.mesh(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::metrics::Metrics;
    use crate::net;
    use crate::snapshot::MeshForm;
    use crate::supervise;
    use crate::testing::Authority;
    use crate::testing::apps::LIMIT;
    use crate::testing::frames::{SETTINGS, frame};
    use crate::testing::pair::{listener, mesh_address};
    use crate::tls::Form;
    use tokio::io::AsyncWriteExt;
    use tokio::sync::watch;

    async fn accept(server: &Mesh, stream: tokio::net::TcpStream) -> crate::tls::Accepted {
        let mut accepted = server.accept(stream).await.unwrap();
        let settings = frame(SETTINGS, 0, 0, &[]);
        accepted.tls.write_all(&settings).await.unwrap();
        accepted
    }

    #[tokio::test]
    async fn streams_that_outlive_their_certificate_leave_room_for_others() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.mesh("demo", "api"));
        let mesh = mesh_address(&listener, MeshForm::Native);
        tokio::spawn(async move {
            let mut accepted = Vec::new();
            loop {
                let (stream, _) = net::accept(&listener).await;
                accepted.push(accept(&server, stream).await);
            }
        });
        let current = || Some(Arc::new(authority.mesh("demo", "web")));
        let (renewed, certificate) = watch::channel(current());
        let target = "127.0.0.1:8080".parse().unwrap();
        let metrics = Metrics::new();
        let way = Secured::new(target, &mesh, Form::Native, certificate, metrics);
        let peer = Peer::secured(way, HttpLimits::default(), supervise::tasks().0);
        let mut streams = Vec::new();
        for _ in 0..3 {
            streams.push(peer.lease(LIMIT).await.unwrap());
            assert_eq!(peer.connections().len(), 1);
            renewed.send_replace(current());
        }
    }

    #[tokio::test]
    async fn a_connection_serves_the_next_where_its_caller_has_not_waited() {
        let authority = Authority::new();
        let (listener, server) = (listener(), authority.mesh("demo", "api"));
        let mesh = mesh_address(&listener, MeshForm::Native);
        let (called, calling) = oneshot::channel();
        let (left, leaving) = oneshot::channel();
        tokio::spawn(async move {
            let (stream, _) = net::accept(&listener).await;
            called.send(()).unwrap();
            leaving.await.unwrap();
            let _open = accept(&server, stream).await;
            std::future::pending::<()>().await;
        });
        let (_, certificate) = watch::channel(Some(Arc::new(authority.mesh("demo", "web"))));
        let target = "127.0.0.1:8080".parse().unwrap();
        let way = Secured::new(target, &mesh, Form::Native, certificate, Metrics::new());
        let peer = Peer::secured(way, HttpLimits::default(), supervise::tasks().0);
        tokio::select! {
            _ = peer.lease(LIMIT) => panic!("nobody has answered"),
            called = calling => called.unwrap(),
        }
        left.send(()).unwrap();
        peer.lease(LIMIT).await.unwrap();
    }

    #[tokio::test]
    async fn an_endpoint_has_room_for_thousands_of_streams() {
        let listener = listener();
        let address = listener.local_addr().unwrap();
        let peer = Peer::plain(
            Dialer::new(vec![address]),
            HttpLimits::default(),
            supervise::tasks().0,
        );
        let mut streams = Vec::new();
        for _ in 0..5_000 {
            streams.push(peer.lease(LIMIT).await.unwrap());
        }
    }
}
