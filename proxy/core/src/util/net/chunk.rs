//! Reads from sockets through one buffer for each thread, so that an idle connection holds none.

use bytes::Bytes;
use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;

/// The most bytes that one system call reads. A body of 64 KiB fits together with its head.
pub const MAX_CHUNK: usize = 128 * 1024;
/// A smaller chunk is copied out of the buffer, so that it does not retain the unused capacity.
const MIN_UNCOPIED_CHUNK: usize = MAX_CHUNK / 4;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads the bytes that have arrived. The result is empty after the peer has closed its half.
pub fn poll_chunk(socket: &mut TcpStream, context: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.clear();
        buffer.reserve_exact(MAX_CHUNK);
        let count = ready!(poll_read_buf(Pin::new(socket), context, buffer))?;
        Poll::Ready(Ok(if count < MIN_UNCOPIED_CHUNK {
            Bytes::copy_from_slice(buffer)
        } else {
            std::mem::take(buffer).into()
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
        for (byte, size) in [(1, 5), (2, MIN_UNCOPIED_CHUNK), (3, 5), (4, 3 * MAX_CHUNK)] {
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
