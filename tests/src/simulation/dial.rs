//! A simulated proxy's connections to the controllers, with a real proxy's timeouts.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use h2::client::SendRequest;
use rand::seq::SliceRandom;
use rustls::ClientConfig;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::grpc_stream::GrpcStream;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const TCP_CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The timeout for the first response of a stream.
pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The way from one pod to the controllers.
#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) controllers: Arc<[SocketAddr]>,
    /// Selects the source address. Controllers limit the handshakes from each.
    pub(super) slot: u32,
}

/// An HTTP/2 connection. Dropping it closes it.
#[derive(Debug)]
pub(super) struct ControllerConnection {
    pub(super) controller: SocketAddr,
    send: SendRequest<Bytes>,
    _driver: AbortOnDropHandle<Result<(), h2::Error>>,
}

impl Dialer {
    /// Returns the controllers in a random order.
    pub(super) fn shuffled(&self) -> Vec<SocketAddr> {
        let mut order = self.controllers.to_vec();
        order.shuffle(&mut rand::rng());
        order
    }

    /// Connects, and calls `on_handshake` once the controller has done its costly part of TLS.
    pub(super) async fn connect(
        &self,
        controller: SocketAddr,
        tls: &Arc<ClientConfig>,
        limit: Duration,
        on_handshake: impl FnOnce(),
    ) -> anyhow::Result<ControllerConnection> {
        let source = Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 1).to_bits() + self.slot);
        let socket = TcpSocket::new_v4()?;
        socket.bind((source, 0).into())?;
        let connecting = async {
            let tcp = tokio::time::timeout(TCP_CONNECT_TIMEOUT, socket.connect(controller)).await;
            let tcp = tcp.context("TCP timed out")??;
            tcp.set_nodelay(true)?;
            let name = "maille-controller".try_into()?;
            let connector = TlsConnector::from(Arc::clone(tls));
            let mut stream = connector.connect(name, tcp).await?;
            on_handshake();
            // A real proxy also awaits the controller's SETTINGS within the limit.
            stream.fill_buf().await?;
            anyhow::Ok(h2::client::handshake(stream).await?)
        };
        let connected = tokio::time::timeout(limit, Box::pin(connecting)).await;
        let (send, driver) = connected.context("connecting timed out")??;
        Ok(ControllerConnection {
            controller,
            send,
            _driver: AbortOnDropHandle::new(tokio::spawn(driver)),
        })
    }
}

impl ControllerConnection {
    pub(super) async fn open(&self, path: &str) -> anyhow::Result<GrpcStream> {
        GrpcStream::open(self.send.clone(), path).await
    }
}
