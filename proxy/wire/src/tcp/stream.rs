//! A connection that is read in chunks. An idle one holds no buffer.

use super::transport::Transport;
use crate::tls::AbortableSocket;
use crate::transport::TcpPath;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proxy_core::util::memory::StallAccount;
use proxy_core::util::net;
use proxy_core::util::net::Prefixed;
use socket2::SockRef;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

/// The size of a read from a TLS connection: one record.
const TLS_READ: usize = 16 * 1024;
/// How long the delivery of a broken connection's last bytes may make no progress. TCP shows a slow
/// reader's progress only in steps of about 100 kB.
pub(crate) const LINGER: Duration = Duration::from_secs(30);

/// A [`Transport`], with the bytes that were read but not used yet.
#[derive(Debug)]
pub struct Stream {
    transport: Transport,
    unread: Bytes,
    is_shut_down: bool,
    /// The kernel reports a reset only once, to a read or a write. Later reads would see a normal
    /// end, and a truncated stream would look complete.
    failure: Option<ErrorKind>,
    /// How many of the next bytes to write have been sent already.
    sent_ahead: usize,
    /// The first bytes, while they are withheld from the reader.
    withheld: Option<Box<Withheld>>,
}

/// Decides whether a connection's first bytes are forbidden. `None` asks for more.
type PrefixTest = fn(&[u8]) -> Option<bool>;

#[derive(Debug)]
struct Withheld {
    bytes: BytesMut,
    is_forbidden: PrefixTest,
}

impl Stream {
    /// Wraps a transport from which nothing has been read.
    pub fn new(transport: impl Into<Transport>) -> Self {
        Self {
            transport: transport.into(),
            unread: Bytes::new(),
            is_shut_down: false,
            failure: None,
            sent_ahead: 0,
            withheld: None,
        }
    }

    /// Returns the socket, unless other connections share it.
    pub(crate) fn socket(&self) -> Option<&tokio::net::TcpStream> {
        self.transport.socket()
    }

    /// Returns whether the stream is plain TCP.
    pub(crate) fn is_plain(&self) -> bool {
        matches!(self.transport, Transport::Tcp(_))
    }

    /// Makes the next read fail if it would begin with forbidden bytes.
    pub fn forbid_prefix(&mut self, is_forbidden: PrefixTest) {
        let bytes = BytesMut::new();
        self.withheld = Some(Box::new(Withheld {
            bytes,
            is_forbidden,
        }));
    }

    /// Converts a plain TCP stream for a TLS handshake, with the bytes that were put back.
    pub fn into_socket(self) -> Option<AbortableSocket> {
        match self.transport {
            Transport::Tcp(socket) => Some(AbortableSocket::after_reading(socket, self.unread)),
            _ => None,
        }
    }

    /// Returns the addresses of the TCP connection, or `None` in a tunnel.
    pub fn path(&self) -> Option<TcpPath> {
        TcpPath::of(self.transport.socket()?)
    }

    /// Counts a tunnel in `account` while it is stalled.
    pub fn charge_stalls(&mut self, account: &StallAccount) {
        if let Some(tunnel) = self.transport.tunnel() {
            tunnel.charge_stalls(account);
        }
    }

    /// Converts the stream for a library that reads into its own buffer.
    pub fn into_io(self) -> Prefixed<Transport> {
        Prefixed::new(self.unread, self.transport)
    }

    /// Reads the next bytes, or `None` after the peer has closed its half.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Bytes>>> {
        if !self.unread.is_empty() {
            return Poll::Ready(Ok(Some(std::mem::take(&mut self.unread))));
        }
        let read = ready!(if self.withheld.is_some() {
            self.poll_withheld(context)
        } else {
            self.poll_transport(context)
        });
        Poll::Ready(match (read, self.failure) {
            (Ok(bytes), _) if !bytes.is_empty() => Ok(Some(bytes)),
            (Ok(_), None) => Ok(None),
            (Ok(_), Some(kind)) => Err(kind.into()),
            (Err(error), _) => {
                self.failure = Some(error.kind());
                Err(error)
            }
        })
    }

    #[cold]
    fn poll_withheld(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        loop {
            let read = ready!(self.poll_transport(context))?;
            let Some(mut withheld) = self.withheld.take() else {
                return Poll::Ready(Ok(read));
            };
            withheld.bytes.extend_from_slice(&read);
            match (withheld.is_forbidden)(&withheld.bytes) {
                Some(true) => return Poll::Ready(Err(ErrorKind::ConnectionAborted.into())),
                None if !read.is_empty() => self.withheld = Some(withheld),
                _ => return Poll::Ready(Ok(withheld.bytes.freeze())),
            }
        }
    }

    fn poll_transport(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        match &mut self.transport {
            Transport::Tcp(socket) => net::poll_chunk(socket, context),
            Transport::Tunnel(tunnel) => {
                tunnel.poll_bytes(context).map_ok(Option::unwrap_or_default)
            }
            Transport::Tls(tls) => poll_tls_read(tls, context),
            Transport::Layered(tls) => poll_tls_read(tls, context),
        }
    }

    /// The `async` form of [`Self::poll_read`].
    pub async fn read(&mut self) -> io::Result<Option<Bytes>> {
        poll_fn(|context| self.poll_read(context)).await
    }

    /// Puts back the rest of the last read, for the next one.
    pub fn unread(&mut self, bytes: Bytes) {
        debug_assert!(self.unread.is_empty());
        if !bytes.is_empty() {
            self.unread = bytes;
        }
    }

    /// Returns the bytes that were put back.
    pub fn buffered(&self) -> &[u8] {
        &self.unread
    }

    /// Waits for bytes without consuming them. Returns false if the peer closes its half instead.
    pub fn poll_readable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        self.unread = ready!(self.poll_read(context))?.unwrap_or_default();
        Poll::Ready(Ok(!self.unread.is_empty()))
    }

    /// Returns whether the peer has sent nothing and not closed the connection. Asks the kernel,
    /// because the runtime learns of events only between tasks.
    pub(crate) fn is_quiet(&mut self, context: &mut Context<'_>) -> bool {
        let Transport::Tcp(socket) = &self.transport else {
            return self.poll_readable(context).is_pending();
        };
        let peeked = SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]);
        self.unread.is_empty() && peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }

    /// Writes some of `bytes`, and advances it.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<io::Result<()>> {
        if let (Transport::Tunnel(tunnel), 0) = (&mut self.transport, self.sent_ahead) {
            return tunnel.poll_send(context, bytes);
        }
        let count = ready!(self.poll_write_vectored(context, &[IoSlice::new(bytes)]))?;
        bytes.advance(count);
        Poll::Ready(Ok(()))
    }

    /// Writes some of `slices`, of which none is empty. Returns the number of bytes written.
    pub(crate) fn poll_write_vectored(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let transport = Pin::new(&mut self.transport);
        let written = match slices {
            [first, ..] if self.sent_ahead > 0 => {
                let count = self.sent_ahead.min(first.len());
                self.sent_ahead -= count;
                Ok(count)
            }
            [only] => ready!(transport.poll_write(context, only)),
            _ => ready!(transport.poll_write_vectored(context, slices)),
        };
        // A broken pipe means that the peer closed its half before the reset.
        if let Err(error) = &written
            && error.kind() != ErrorKind::BrokenPipe
        {
            self.failure = Some(error.kind());
        }
        Poll::Ready(written)
    }

    /// Sends bytes with which later writes will begin. Those writes then skip them.
    pub(crate) fn poll_send_ahead(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<()>> {
        while let Some(rest @ [_, ..]) = bytes.get(self.sent_ahead..) {
            self.sent_ahead += ready!(Pin::new(&mut self.transport).poll_write(context, rest))?;
        }
        self.poll_flush(context)
    }

    /// Returns whether [`Self::poll_send_ahead`] has sent bytes that no write has skipped yet.
    pub(crate) fn has_sent_ahead(&self) -> bool {
        self.sent_ahead > 0
    }

    /// Passes buffered bytes to the transport below.
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(context)
    }

    /// Closes the sending half.
    pub(crate) fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.transport).poll_shutdown(context))?;
        self.is_shut_down = true;
        Poll::Ready(Ok(()))
    }

    /// Waits until the peer resets a tunnel. A socket reports a reset to reads and writes instead.
    pub(crate) fn poll_reset(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        match self.transport.tunnel() {
            Some(tunnel) => tunnel.poll_reset(context),
            None => Poll::Pending,
        }
    }

    /// Returns whether the peer's FIN or a reset has arrived, even behind unread bytes.
    pub(super) fn is_read_closed(&self) -> bool {
        let socket = self.transport.socket();
        let ready = socket.and_then(|it| it.ready(Interest::READABLE).now_or_never());
        matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
    }

    /// Returns whether the socket has broken, and leaves its error for the next read. After a
    /// shutdown, that cannot be told from a normal close.
    pub(super) fn is_broken(&self) -> bool {
        let socket = self.transport.socket();
        !self.is_shut_down && socket.is_some_and(|socket| socket.peer_addr().is_err())
    }

    /// Returns a future that completes when the socket breaks, without reading or writing.
    pub(crate) fn broken(&self) -> impl Future<Output = ()> + use<> {
        let broken = self.transport.socket().map(net::wait_until_broken);
        async move {
            match broken {
                Some(broken) => broken.await,
                None => std::future::pending().await,
            }
        }
    }

    /// Acknowledges the received bytes at once. A sender with Nagle's algorithm holds back the
    /// rest of its message until then, and a delayed ACK would stall it for 40 ms.
    pub(crate) fn acknowledge(&self) {
        if let Transport::Tcp(socket) = &self.transport {
            // The next read reports a broken socket.
            SockRef::from(socket).set_tcp_quickack(true).ok();
        }
    }

    /// Returns a future that completes when the written bytes have been sent, or after a timeout.
    /// Await it before [`Self::reset`], which discards queued data.
    pub(crate) fn delivered(&mut self) -> impl Future<Output = ()> + use<> {
        let sent: BoxFuture<'static, ()> = if let Some(tunnel) = self.transport.tunnel() {
            tunnel.sent().boxed()
        } else if let Some(socket) = self.transport.socket() {
            net::wait_until_sent(socket).boxed()
        } else {
            std::future::ready(()).boxed()
        };
        tokio::time::timeout(LINGER, sent).map(drop)
    }

    /// Makes the peer see a reset, at the latest when the stream is dropped. A socket that is shut
    /// down only closes: the kernel delivers the rest, and resets the peer if that sends more.
    pub fn reset(&mut self) {
        if let Some(tunnel) = self.transport.tunnel() {
            tunnel.reset();
        } else if let Some(socket) = self.transport.socket().filter(|_| !self.is_shut_down) {
            net::reset_on_close(socket);
        }
    }
}

/// Not inlined, so that only the calls that need it have a large stack frame.
#[inline(never)]
fn poll_tls_read(
    tls: &mut (impl AsyncRead + Unpin),
    context: &mut Context<'_>,
) -> Poll<io::Result<Bytes>> {
    let mut buffer = [MaybeUninit::uninit(); TLS_READ];
    let mut buffer = ReadBuf::uninit(&mut buffer);
    ready!(Pin::new(tls).poll_read(context, &mut buffer))?;
    Poll::Ready(Ok(Bytes::copy_from_slice(buffer.filled())))
}
