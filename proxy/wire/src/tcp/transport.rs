//! The transports that carry one connection of an application.

use crate::tls::AbortableSocket;
use crate::transport::Tunnel;
use proxy_core::util::net::Prefixed;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// One connection to an application, a client or another proxy.
#[derive(Debug)]
pub enum Transport {
    /// Plain TCP.
    Tcp(TcpStream),
    /// Mutual TLS with an Envoy or a gRPC application.
    Tls(Box<TlsStream<AbortableSocket>>),
    /// A CONNECT stream between two sidecars.
    Tunnel(Box<Tunnel>),
    /// A gateway's TLS with a client or a backend, over another transport.
    Layered(Box<TlsStream<Prefixed<Transport>>>),
}

impl Transport {
    /// Returns the socket, unless other connections share it.
    pub fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(socket) => Some(socket),
            Self::Tls(tls) => Some(tls.get_ref().0.get_ref()),
            Self::Tunnel(_) => None,
            Self::Layered(tls) => tls.get_ref().0.get_ref().socket(),
        }
    }

    /// Returns the tunnel that carries the connection, with or without TLS.
    pub(super) fn tunnel(&mut self) -> Option<&mut Tunnel> {
        match self {
            Self::Tcp(_) | Self::Tls(_) => None,
            Self::Tunnel(tunnel) => Some(tunnel),
            Self::Layered(tls) => Prefixed::get_mut(TlsStream::get_mut(tls).0).tunnel(),
        }
    }
}

impl From<TcpStream> for Transport {
    fn from(socket: TcpStream) -> Self {
        Self::Tcp(socket)
    }
}

impl From<TlsStream<AbortableSocket>> for Transport {
    fn from(tls: TlsStream<AbortableSocket>) -> Self {
        Self::Tls(Box::new(tls))
    }
}

impl From<TlsStream<Prefixed<Transport>>> for Transport {
    fn from(tls: TlsStream<Prefixed<Transport>>) -> Self {
        Self::Layered(Box::new(tls))
    }
}

impl From<Tunnel> for Transport {
    fn from(tunnel: Tunnel) -> Self {
        Self::Tunnel(Box::new(tunnel))
    }
}

macro_rules! delegate {
    ($self:ident.$method:ident($($argument:expr),*)) => {
        match $self.get_mut() {
            Self::Tcp(io) => Pin::new(io).$method($($argument),*),
            Self::Tls(io) => Pin::new(io).$method($($argument),*),
            Self::Tunnel(io) => Pin::new(io).$method($($argument),*),
            Self::Layered(io) => Pin::new(io).$method($($argument),*),
        }
    };
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(context, buffer))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket().is_some()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(context))
    }
}
