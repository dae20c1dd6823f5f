//! Evidence that a server closed a connection without reading a request.
//!
//! A crash and a closed idle connection both end without a response, but TCP tells them apart. A
//! kernel resets a connection that is closed with unread bytes, and does not acknowledge bytes that
//! arrive after the close. Either shows that the end of the last write was not read. That is not
//! proof, because a program can also ask for a reset, so it justifies repeating only safe requests.

use proxy_core::util::net;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Returns whether a socket's peer has closed it without reading everything. `error` is the error
/// that reported the close, or `None` for a normal end.
pub(crate) fn has_unread_bytes(socket: &TcpStream, error: Option<ErrorKind>) -> bool {
    match error {
        // TLS reports a close without its alert as an error.
        None | Some(ErrorKind::UnexpectedEof) => {
            // In this order, because the kernel stops reporting on a socket when it is reset.
            has_unacknowledged_bytes(socket)
                || matches!(socket.take_error(), Ok(Some(error)) if is_reset(error.kind()))
        }
        Some(error) => is_reset(error),
    }
}

/// A reset that follows a FIN is reported as a broken pipe.
fn is_reset(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn has_unacknowledged_bytes(socket: &TcpStream) -> bool {
    let (Ok(local), Ok(remote)) = (socket.local_addr(), socket.peer_addr()) else {
        return false;
    };
    net::unacknowledged_bytes(local, remote).is_ok_and(|count| count > 0)
}

/// The writes to an HTTP/2 connection, and how many of them were not read.
#[derive(Debug, Default)]
pub struct Delivery {
    writes: AtomicU64,
    /// Set when the connection closes: the number of writes that the server may have read.
    read: OnceLock<u64>,
}

/// The number of writes to a connection before a request was queued.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WritePosition(u64);

/// Returns the socket under a stream, unless other connections share it.
type SocketOf<I> = fn(&I) -> Option<&TcpStream>;

impl Delivery {
    /// Wraps the stream of the connection.
    pub fn track<I>(self: &Arc<Self>, io: I, socket: SocketOf<I>) -> TrackedIo<I> {
        TrackedIo {
            io,
            socket,
            delivery: self.clone(),
            has_received: false,
        }
    }

    pub(crate) fn position(&self) -> WritePosition {
        WritePosition(self.writes.load(Relaxed))
    }

    /// Returns whether the connection has closed, and nothing from `position` on was read.
    pub(crate) fn is_unread(&self, position: WritePosition) -> bool {
        self.read.get().is_some_and(|read| position.0 >= *read)
    }
}

/// A stream that reports its writes and its close to a [`Delivery`].
#[derive(Debug)]
pub struct TrackedIo<I> {
    io: I,
    socket: SocketOf<I>,
    delivery: Arc<Delivery>,
    has_received: bool,
}

impl<I> TrackedIo<I> {
    #[cold]
    fn record_close(&self, error: Option<ErrorKind>) {
        self.delivery.read.get_or_init(|| {
            let writes = self.delivery.writes.load(Relaxed);
            let socket = (self.socket)(&self.io);
            if !socket.is_some_and(|socket| has_unread_bytes(socket, error)) {
                writes
            } else if self.has_received {
                // An earlier write may have had the request that made the server crash.
                writes.saturating_sub(1)
            } else {
                // A server begins with SETTINGS, so this connection died in the listen queue.
                0
            }
        });
    }

    fn record_write(&self, written: &io::Result<usize>) {
        match written {
            Ok(_) => drop(self.delivery.writes.fetch_add(1, Relaxed)),
            Err(error) => self.record_close(Some(error.kind())),
        }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for TrackedIo<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let capacity = buffer.remaining();
        let read = ready!(Pin::new(&mut self.io).poll_read(context, buffer));
        match &read {
            Ok(()) if capacity > 0 && buffer.remaining() == capacity => self.record_close(None),
            Ok(()) => self.has_received = true,
            Err(error) => self.record_close(Some(error.kind())),
        }
        Poll::Ready(read)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for TrackedIo<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write(context, bytes));
        self.record_write(&written);
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(context, parts));
        self.record_write(&written);
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The kernel counts a FIN as an unacknowledged byte, and a closed peer resets a TLS alert.
        let delivery = &self.delivery;
        delivery.read.get_or_init(|| delivery.writes.load(Relaxed));
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::listener;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn connect() -> (Arc<Delivery>, TrackedIo<TcpStream>, TcpStream) {
        let listener = listener();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let delivery = Arc::<Delivery>::default();
        let client = delivery.track(client.unwrap(), |socket| Some(socket));
        (delivery, client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn only_the_last_write_before_a_reset_and_later_ones_are_unread() {
        for (read, expected) in [
            (0, [false, true, true]),
            (1, [false, true, true]),
            (2, [false, false, true]),
        ] {
            let (delivery, mut client, mut server) = connect().await;
            server.write_all(b"s").await.unwrap();
            client.read_u8().await.unwrap();
            let mut positions = vec![delivery.position()];
            for _ in 0..2 {
                client.write_all(b"r").await.unwrap();
                positions.push(delivery.position());
            }
            while server.peek(&mut [0; 2]).await.unwrap() < 2 {
                tokio::task::yield_now().await;
            }
            server.read_exact(&mut vec![0; read]).await.unwrap();
            assert!(!delivery.is_unread(positions[2]), "the connection is open");
            drop(server);
            client.read_u8().await.unwrap_err();
            let unread = positions.iter().map(|it| delivery.is_unread(*it));
            assert_eq!(Vec::from_iter(unread), expected, "{read} bytes were read");
        }
    }

    #[tokio::test]
    async fn all_writes_are_unread_if_the_server_resets_without_having_sent_anything() {
        let (delivery, mut client, server) = connect().await;
        let position = delivery.position();
        for _ in 0..2 {
            client.write_all(b"r").await.unwrap();
        }
        drop(server);
        client.read_u8().await.unwrap_err();
        assert!(delivery.is_unread(position));
    }

    #[tokio::test]
    async fn a_write_after_the_close_is_unread() {
        let (delivery, mut client, server) = connect().await;
        drop(server);
        let position = delivery.position();
        client.write_all(b"r").await.unwrap();
        client.read_u8().await.unwrap_err();
        assert!(delivery.is_unread(position));
    }

    /// A distant server's reset arrives up to a round trip after its FIN.
    #[tokio::test]
    async fn unacknowledged_bytes_are_unread_without_a_reset() {
        let (_, client, mut server) = connect().await;
        server.shutdown().await.unwrap();
        assert!(!has_unread_bytes(&client.io, None));
        client.io.writable().await.unwrap();
        // The server's kernel acknowledges only what fits into its buffer.
        while client.io.try_write(&[0; 64 * 1024]).is_ok() {}
        assert!(has_unread_bytes(&client.io, None));
    }
}
