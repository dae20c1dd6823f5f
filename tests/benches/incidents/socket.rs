//! The steps of an exchange on a socket. Every payload consists of zeros.

use std::ffi::c_int;
use std::io;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::backend::LARGE_BODY;
use rustix::ioctl::{Getter, Opcode, ioctl};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_buf, sink};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until};

/// The kernel has no event for an empty send queue.
const ACK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A slow reader takes 100 kB/s until the buffers on the path are full, and then 1 MB/s.
const SLOW_BYTES: u32 = 800_000;
const SLOW_BYTE_TIME: Duration = Duration::from_micros(10);
const FAST_BYTE_TIME: Duration = Duration::from_micros(1);
/// Detects a lost peer 11 s after its last packet.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(5))
    .with_interval(Duration::from_secs(2))
    .with_retries(3);

pub(crate) type Socket = BufReader<TcpStream>;

pub(crate) fn buffered(stream: TcpStream) -> Socket {
    BufReader::with_capacity(LARGE_BODY.len(), stream)
}

pub(crate) async fn read_head(socket: &mut Socket) -> anyhow::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(socket.read_line(&mut head).await? > 0, "closed in the head");
    }
    Ok(head)
}

pub(crate) async fn write_zeros(socket: &mut Socket, mut left: usize) -> io::Result<()> {
    while left > 0 {
        left -= socket
            .write(&LARGE_BODY[..left.min(LARGE_BODY.len())])
            .await?;
    }
    Ok(())
}

/// Reads `length` bytes at full speed.
pub(crate) async fn discard(socket: &mut Socket, length: usize) -> anyhow::Result<()> {
    let received = copy_buf(&mut socket.take(length as u64), &mut sink()).await?;
    ensure!(received == length as u64, "closed after {received} bytes");
    Ok(())
}

/// Reads `length` bytes of payload. The framing does not count, because proxies may merge chunks.
pub(crate) async fn read_slowly(socket: &mut Socket, length: usize) -> anyhow::Result<()> {
    let (start, mut received) = (Instant::now(), 0);
    while (received as usize) < length {
        let data = socket.fill_buf().await?;
        let size = data.len();
        ensure!(size > 0, "closed after {received} bytes");
        received += data.iter().filter(|byte| **byte == 0).count() as u32;
        socket.consume(size);
        let slow = received.min(SLOW_BYTES);
        sleep_until(start + SLOW_BYTE_TIME * slow + FAST_BYTE_TIME * (received - slow)).await;
    }
    Ok(())
}

/// Enables TCP keepalive, and waits until the idle connection closes or fails.
pub(crate) async fn wait_for_loss(socket: &mut Socket) -> io::Result<()> {
    SockRef::from(socket.get_ref()).set_tcp_keepalive(&KEEPALIVE)?;
    socket.fill_buf().await.ok();
    Ok(())
}

/// Resets the connection once TCP has acknowledged all its data.
#[allow(unsafe_code, reason = "the call has no safe wrapper")]
pub(crate) async fn reset_after_delivery(socket: Socket) -> io::Result<()> {
    const SIOCOUTQ: Opcode = 0x5411;
    // SAFETY: the kernel writes one `int`.
    while unsafe { ioctl(socket.get_ref(), Getter::<SIOCOUTQ, c_int>::new()) }? > 0 {
        sleep(ACK_POLL_INTERVAL).await;
    }
    socket.get_ref().set_zero_linger()
}
