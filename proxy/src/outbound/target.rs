//! What is kept with an endpoint: the way to it.

use crate::http::{Application, Body, Failure, Login, TunnelError, Unserved, exchange, tunnel};
use crate::metrics::Load;
use crate::net::{ConnectError, Dialer};
use crate::shared::Shared;
use crate::snapshot::{Endpoint, MeshForm};
use crate::tcp::Stream;
use crate::tls::Form;
use crate::transport::{DialError, Peer, Secured};
use http::{HeaderValue, Request, Response};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_rustls::TlsStream;

/// One endpoint: the way to it, and where calls to it are counted.
#[derive(Debug)]
pub(super) struct Target {
    way: Way,
    /// Of the locality that the endpoint had when it came.
    pub(super) load: Arc<Load>,
}

/// The way to one endpoint.
#[derive(Debug)]
enum Way {
    /// By `maille/1`. Never in plain text.
    Mesh {
        peer: Arc<Peer>,
        /// `maille-port`.
        port: HeaderValue,
        tasks: crate::supervise::Tasks,
        /// For clients that log in. Few endpoints have any.
        logins: OnceLock<Arc<Application>>,
    },
    /// Over mutual TLS in the application's own protocol: an Envoy, or a gRPC program. One TLS connection is one opaque
    /// connection.
    Foreign {
        application: Arc<Application>,
        opaque: Box<Secured>,
    },
    /// In plain text, as it is not in the mesh.
    Plain(Arc<Application>),
}

/// Why there is no opaque connection to an endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpaqueError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    #[error("the client disconnected")]
    Client(#[from] std::io::Error),
    #[error("{0}")]
    Unavailable(&'static str),
}

impl Target {
    pub(super) fn new(
        endpoint: &Endpoint,
        connect_limit: Duration,
        shared: &Shared,
        load: Arc<Load>,
    ) -> Self {
        Self {
            way: Way::new(endpoint, connect_limit, shared),
            load,
        }
    }

    /// Sends a request that is marked with `login`. See [`exchange`] for the callbacks.
    // Not looked up here: a request that is borrowed first keeps its room in the task once it has gone on.
    pub(super) async fn exchange<Q>(
        &self,
        request: Request<Body>,
        login: Option<&Login>,
        limit: Duration,
        queue: impl Fn() -> Result<Q, Failure>,
        may_fail_over: impl Fn() -> bool,
    ) -> Result<Response<Body>, Unserved> {
        match &self.way {
            Way::Mesh {
                peer,
                port,
                tasks,
                logins,
            } => {
                if login.is_none() {
                    let port = Some(port);
                    return exchange(peer, limit, tasks, port, request, queue, may_fail_over).await;
                }
                // The peer's proxy knows of no two streams that they are one client's. A tunnel is to it a client's connection.
                let application = logins.get_or_init(|| {
                    let (peer, port) = (peer.clone(), port.clone());
                    Arc::new(Application::tunnelled(peer, port, limit, tasks.clone()))
                });
                application.exchange(request, queue).await
            }
            Way::Foreign { application, .. } | Way::Plain(application) => {
                application.exchange(request, queue).await
            }
        }
    }

    /// Whether it has the connection on which a client has logged in.
    pub(super) fn holds(&self, login: &Login) -> bool {
        let application = match &self.way {
            Way::Mesh { logins, .. } => logins.get(),
            Way::Foreign { application, .. } | Way::Plain(application) => Some(application),
        };
        application.is_some_and(|application| application.has_connection_of(login))
    }

    /// Opens an opaque connection. `connected` is called when there is one to the proxy of a meshed endpoint.
    pub(super) async fn connect(
        &self,
        limit: Duration,
        connected: impl FnOnce(),
    ) -> Result<Stream, OpaqueError> {
        match &self.way {
            Way::Plain(application) => Ok(Stream::new(application.connect().await?)),
            Way::Foreign { opaque, .. } => {
                let (tls, _) = opaque.dial(limit).await?;
                connected();
                Ok(Stream::new(TlsStream::Client(tls)))
            }
            Way::Mesh { peer, port, .. } => {
                let opened = tunnel(peer, port, limit, connected).await?;
                Ok(Stream::new(opened))
            }
        }
    }
}

impl Way {
    fn new(endpoint: &Endpoint, connect_limit: Duration, shared: &Shared) -> Self {
        let (tasks, metrics) = (shared.tasks.clone(), shared.metrics.clone());
        let Some(address) = &endpoint.mesh else {
            let dialer = Dialer::new(vec![endpoint.address]);
            let application = Application::new(dialer, connect_limit, shared.limits, tasks);
            return Self::Plain(Arc::new(application));
        };
        let way = |form| {
            let (mesh, metrics) = (shared.mesh.clone(), metrics.clone());
            Secured::new(endpoint.address, address, form, mesh, metrics)
        };
        match address.form {
            MeshForm::Native => Self::Mesh {
                peer: Peer::secured(way(Form::Native), shared.limits, tasks.clone()),
                port: HeaderValue::from(endpoint.address.port()),
                tasks,
                logins: OnceLock::new(),
            },
            MeshForm::Plain => {
                let ways = (way(Form::Http1), way(Form::Http2));
                let application = Application::secured(ways, connect_limit, shared.limits, tasks);
                Self::Foreign {
                    application: Arc::new(application),
                    opaque: Box::new(way(Form::Opaque)),
                }
            }
        }
    }
}
