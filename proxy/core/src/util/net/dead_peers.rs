//! Closes the connections of a peer that acknowledges nothing, sooner than Linux does by default.
//!
//! TCP keepalive covers idle connections, but it is suspended while data is unacknowledged.
//! `TCP_USER_TIMEOUT` covers that case, but also closes a connection whose live peer has stopped
//! reading. A periodic sweep therefore counts the unanswered packets of each connection.
//!
//! The sweep finds connections by their descriptor numbers, so their owners need no timer, and only
//! see a reset. The timeout applies to the whole process.

use super::{KEEPALIVE_IDLE, KEEPALIVE_INTERVAL};
use socket2::{SockRef, Socket, TcpKeepalive};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;

/// Fewer unanswered packets may be one that was lost, and one that is still in flight.
const MIN_UNANSWERED: u8 = 3;
/// A sweep costs a system call for each descriptor, so a connection may close a fifth late.
const SWEEPS_PER_TIMEOUT: u32 = 5;
/// The states without a peer, from Linux's `tcp_states.h`: SYN_SENT, CLOSE and LISTEN.
const UNCONNECTED_STATES: [u8; 3] = [2, 7, 10];

/// The keepalive of new connections. Unset while the default timeout applies.
static KEEPALIVE: OnceLock<TcpKeepalive> = OnceLock::new();
/// The end of the sweep. Linux assigns the lowest free number, so the range is dense.
static HIGHEST_DESCRIPTOR: AtomicI32 = AtomicI32::new(0);

/// Applies `timeout` to the connections that are opened from now on, and returns the task that
/// enforces it. Call it at most once.
pub fn close_dead_peers(timeout: Duration) -> impl Future<Output = ()> {
    KEEPALIVE.get_or_init(|| keepalive(timeout));
    async move {
        loop {
            tokio::time::sleep(timeout / SWEEPS_PER_TIMEOUT).await;
            for descriptor in 0..=HIGHEST_DESCRIPTOR.load(Ordering::Relaxed) {
                if let Err(error) = close_if_dead(descriptor, timeout) {
                    tracing::debug!(%error, "cannot close the connection of a dead peer");
                }
                tokio::task::coop::consume_budget().await;
            }
        }
    }
}

/// Applies the timeout, if there is one, to a new connection. Listeners keep the default, because a
/// process with other settings may inherit them.
pub(super) fn watch(stream: &TcpStream) -> io::Result<()> {
    let Some(keepalive) = KEEPALIVE.get() else {
        return Ok(());
    };
    HIGHEST_DESCRIPTOR.fetch_max(stream.as_raw_fd(), Ordering::Relaxed);
    SockRef::from(stream).set_tcp_keepalive(keepalive)
}

/// Fits at least four probes into `timeout`, and never probes less often than by default.
fn keepalive(timeout: Duration) -> TcpKeepalive {
    let seconds = timeout.as_secs();
    let interval = (seconds / 5).clamp(1, KEEPALIVE_INTERVAL.as_secs());
    let idle = (seconds / 5).clamp(1, KEEPALIVE_IDLE.as_secs());
    let probes = seconds.saturating_sub(idle).div_ceil(interval);
    TcpKeepalive::new()
        .with_time(Duration::from_secs(idle))
        .with_interval(Duration::from_secs(interval))
        .with_retries(probes.try_into().unwrap_or(u32::MAX))
}

fn close_if_dead(descriptor: RawFd, timeout: Duration) -> io::Result<()> {
    let is_dead =
        |descriptor| PeerSilence::read(descriptor).is_some_and(|silence| silence.is_dead(timeout));
    if !is_dead(descriptor) {
        return Ok(());
    }
    // Another thread may reuse the number at any time, so only the duplicate's state counts.
    let socket = duplicate(descriptor)?;
    if is_dead(socket.as_raw_fd()) {
        let peer = socket.peer_addr()?.as_socket();
        tracing::debug!(?peer, "closing the connection of a dead peer");
        // After a shutdown, the owner would mistake the stream for complete.
        rustix::net::connect_unspec(&socket)?;
    }
    Ok(())
}

/// The time and the packets since a peer's last packet.
#[derive(Debug, Clone, Copy)]
struct PeerSilence {
    duration: Duration,
    /// Retransmissions, or keepalive and zero window probes.
    unanswered: u8,
}

impl PeerSilence {
    /// Returns `None` unless the descriptor is a TCP connection.
    fn read(descriptor: RawFd) -> Option<Self> {
        let info = tcp_info(descriptor)?;
        let millis = info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv);
        let silence = Self {
            duration: Duration::from_millis(millis.into()),
            unanswered: info.tcpi_retransmits.max(info.tcpi_probes),
        };
        (!UNCONNECTED_STATES.contains(&info.tcpi_state)).then_some(silence)
    }

    /// The duration alone proves nothing: a stalled reader is probed only every two minutes.
    fn is_dead(self, timeout: Duration) -> bool {
        self.duration >= timeout && self.unanswered >= MIN_UNANSWERED
    }
}

#[allow(unsafe_code, reason = "rustix has no wrapper for this socket option")]
fn tcp_info(descriptor: RawFd) -> Option<libc::tcp_info> {
    // SAFETY: the struct has only integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info).try_into().ok()?;
    let (level, name, buffer) = (libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast());
    // SAFETY: the kernel writes at most `length` bytes to `info`. The call changes no socket, and
    // fails for a number that is closed or not a TCP socket.
    let result = unsafe { libc::getsockopt(descriptor, level, name, buffer, &raw mut length) };
    (result == 0).then_some(info)
}

#[allow(unsafe_code, reason = "a `BorrowedFd` would have to stay open")]
fn duplicate(descriptor: RawFd) -> io::Result<Socket> {
    // SAFETY: the call accesses no memory, and fails for a number that is closed.
    match unsafe { libc::fcntl(descriptor, libc::F_DUPFD_CLOEXEC, 0) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, so it has no other owner.
        new => Ok(unsafe { Socket::from_raw_fd(new) }),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use socket2::{Domain, Type};

    #[test]
    fn a_dead_peer_is_both_silent_and_probed() {
        let is_dead = |seconds, unanswered| {
            let duration = Duration::from_secs(seconds);
            PeerSilence {
                duration,
                unanswered,
            }
            .is_dead(Duration::from_secs(10))
        };
        assert!(is_dead(10, 3));
        assert!(!is_dead(9, 6), "a short pause");
        assert!(!is_dead(120, 0), "a stalled reader");
        assert!(!is_dead(240, 2), "a stalled reader and a lost probe");
    }

    #[test]
    fn the_kernel_accepts_the_keepalive_of_every_timeout() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        for timeout in (5..=900).map(Duration::from_secs) {
            socket.set_tcp_keepalive(&keepalive(timeout)).unwrap();
            let idle = socket.tcp_keepalive_time().unwrap();
            let interval = socket.tcp_keepalive_interval().unwrap();
            let probes = socket.tcp_keepalive_retries().unwrap();
            let total = idle + probes * interval;
            assert!(idle <= KEEPALIVE_IDLE && probes >= 4, "{timeout:?}");
            assert!((timeout..timeout + interval).contains(&total), "{total:?}");
        }
    }
}
