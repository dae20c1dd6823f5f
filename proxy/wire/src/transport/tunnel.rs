//! A CONNECT stream as a byte stream.

use super::connection::StreamLease;
use super::receive::RecvBody;
use super::sender::Sender;
use bytes::Bytes;
use h2::{Reason, SendStream};
use proxy_core::util::memory::StallAccount;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream of opaque bytes. Each half closes on its own.
#[derive(Debug)]
pub struct Tunnel {
    sender: Sender,
    is_finished: bool,
    receiver: RecvBody,
    /// Received, but not read yet.
    unread: Bytes,
    _lease: Option<StreamLease>,
}

impl Tunnel {
    /// Joins the halves of a stream. `lease` counts a stream that this proxy opened.
    pub fn new(send: SendStream<Bytes>, receiver: RecvBody, lease: Option<StreamLease>) -> Self {
        let mut sender = Sender::new(send);
        sender.meter = receiver.meter.clone();
        Self {
            sender,
            is_finished: false,
            receiver,
            unread: Bytes::new(),
            _lease: lease,
        }
    }

    /// Counts each half in `account` while it is stalled.
    pub(crate) fn charge_stalls(&mut self, account: &StallAccount) {
        self.sender.account = Some(account.clone());
        if let Some(inbox) = self.receiver.inbox() {
            inbox.charge_stalls(account);
        }
    }

    /// Receives the next bytes, or `None` after the peer has closed its half.
    pub(crate) fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<Bytes>>> {
        while self.unread.is_empty() {
            match ready!(self.receiver.poll_bytes(context)) {
                Some(data) => self.unread = data.map_err(io_error)?,
                None => return Poll::Ready(Ok(None)),
            }
        }
        Poll::Ready(Ok(Some(std::mem::take(&mut self.unread))))
    }

    /// Sends as much of `bytes` as flow control allows, and advances it.
    pub(crate) fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<io::Result<()>> {
        let count = ready!(self.sender.poll_capacity(context, bytes.len())).map_err(io_error)?;
        let sent = self.sender.send_data(bytes.split_to(count), false);
        Poll::Ready(sent.map_err(io_error))
    }

    /// Returns a future that completes when the sent bytes have left this proxy.
    pub(crate) fn sent(&self) -> impl Future<Output = ()> + use<> {
        self.sender.sent()
    }

    /// Closes both halves as a TCP reset does. Bytes that have not left yet are discarded.
    pub(crate) fn reset(&mut self) {
        self.is_finished = true;
        self.sender.stream.send_reset(Reason::CONNECT_ERROR);
    }

    /// Waits until the peer resets the stream.
    pub(crate) fn poll_reset(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let reset = self.sender.stream.poll_reset(context);
        reset.map(|reset| reset.map_or_else(io_error, |_| io::ErrorKind::ConnectionReset.into()))
    }
}

fn io_error(error: h2::Error) -> io::Error {
    if error.is_reset() {
        return io::ErrorKind::ConnectionReset.into();
    }
    let kind = error.get_io().map(io::Error::kind);
    io::Error::new(kind.unwrap_or(io::ErrorKind::ConnectionAborted), error)
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(mut bytes) = ready!(self.poll_bytes(context))? {
            buffer.put_slice(&bytes.split_to(bytes.len().min(buffer.remaining())));
            self.unread = bytes;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        let count = ready!(self.sender.poll_capacity(context, bytes.len())).map_err(io_error)?;
        let data = Bytes::copy_from_slice(&bytes[..count]);
        self.sender.send_data(data, false).map_err(io_error)?;
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::replace(&mut self.is_finished, true) {
            return Poll::Ready(Ok(()));
        }
        Poll::Ready(self.sender.send_data(Bytes::new(), true).map_err(io_error))
    }
}
