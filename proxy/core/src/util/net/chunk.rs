//! Reads from sockets through one buffer for each thread, so that an idle connection holds none.

use bytes::{BufMut, Bytes};
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// The most bytes that one system call reads. A body of 64 KiB fits together with its head.
pub const MAX_CHUNK: usize = 128 * 1024;
/// A chunk up to this size is copied, so that it does not retain the buffer's unused capacity.
const SMALL_CHUNK: usize = 16 * 1024;
/// While the process holds this many larger chunks, reads are small. A stalled stream holds its
/// last chunk.
const MAX_LARGE_CHUNKS: usize = 96;

static LARGE_CHUNKS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A buffer that counts in [`LARGE_CHUNKS`].
struct LargeChunk(Vec<u8>);

impl LargeChunk {
    fn new(buffer: Vec<u8>) -> Self {
        LARGE_CHUNKS.fetch_add(1, Relaxed);
        Self(buffer)
    }
}

impl AsRef<[u8]> for LargeChunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for LargeChunk {
    fn drop(&mut self) {
        LARGE_CHUNKS.fetch_sub(1, Relaxed);
    }
}

/// Reads the bytes that have arrived. The result is empty after the peer has closed its half.
pub fn poll_chunk(socket: &mut TcpStream, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.clear();
        buffer.reserve_exact(MAX_CHUNK);
        let size = if LARGE_CHUNKS.load(Relaxed) < MAX_LARGE_CHUNKS {
            MAX_CHUNK
        } else {
            SMALL_CHUNK
        };
        let count = ready!(poll_read_buf(
            Pin::new(socket),
            context,
            &mut buffer.limit(size)
        ))?;
        Poll::Ready(Ok(if count <= SMALL_CHUNK {
            Bytes::copy_from_slice(buffer)
        } else {
            Bytes::from_owner(LargeChunk::new(std::mem::take(buffer)))
        }))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::future::poll_fn;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn later_reads_do_not_change_a_chunk() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut writer = TcpStream::connect(address).await.unwrap();
        let (mut reader, _) = listener.accept().await.unwrap();
        let (mut sent, mut chunks) = (Vec::<u8>::new(), Vec::new());
        for (byte, size) in [(1, 5), (2, 2 * SMALL_CHUNK), (3, 5), (4, 3 * MAX_CHUNK)] {
            let message = vec![byte; size];
            sent.extend(&message);
            let reading = async {
                while chunks.iter().map(Bytes::len).sum::<usize>() < sent.len() {
                    chunks.push(poll_fn(|it| poll_chunk(&mut reader, it)).await.unwrap());
                }
            };
            tokio::join!(writer.write_all(&message), reading).0.unwrap();
        }
        assert!(chunks.concat() == sent);
        drop(writer);
        let end = poll_fn(|it| poll_chunk(&mut reader, it)).await;
        assert!(end.unwrap().is_empty());
    }
}
