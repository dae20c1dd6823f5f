//! Bounds on the kernel's socket buffers, which otherwise grow to megabytes for a stalled stream.

use super::{MAX_CHUNK, is_local};
use crate::util::memory;
use socket2::SockRef;
use std::net::IpAddr;
use std::os::fd::AsFd;

/// Limits the bytes that the kernel queues before it sends them. Bytes in flight do not count, so
/// this does not slow a distant transfer.
pub fn limit_unsent(socket: &impl AsFd, bytes: u32) {
    if let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
    }
}

/// Sets the default of [`limit_unsent`]. Writes then also follow the progress of a slow reader.
pub(super) fn limit_send_queue(socket: &impl AsFd) {
    // The last segment may exceed the mark.
    let bytes = memory::socket_buffer().map_or(MAX_CHUNK, |buffer| buffer / 2);
    limit_unsent(socket, u32::try_from(bytes).unwrap_or(u32::MAX));
}

/// Fixes the receive buffer, if memory is limited and `peer` is on this host. Over a network, a
/// fixed buffer would cap the speed. Call this before the handshake: the kernel drops segments if
/// the buffer shrinks below a window that it has advertised.
pub(super) fn limit_receive_buffer(socket: &impl AsFd, peer: IpAddr) {
    if let Some(bytes) = memory::socket_buffer()
        && (peer.is_loopback() || is_local(peer))
        // The kernel doubles the value (`socket(7)`).
        && let Err(error) = SockRef::from(socket).set_recv_buffer_size(bytes / 2)
    {
        tracing::debug!(%error, "cannot set SO_RCVBUF");
    }
}
