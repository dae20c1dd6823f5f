//! Detects the keepalive pings of an HTTP/2 client.
//!
//! `h2` acknowledges a PING automatically, so the client cannot tell whether its server still
//! responds. The connections that carry the client's streams therefore probe the server when the
//! client pings.

use super::frames::{FrameHeader, FrameScanner};
use super::server::ClientKind;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::io::{InspectReader, InspectWriter};

/// A ping is a keepalive only if the client has been sent nothing for this long. gRPC also pings
/// when data arrives, to measure bandwidth.
const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// The number of pings on one client connection. Each of its requests has it as an extension.
#[derive(Debug, Clone, Default)]
pub struct ClientPings(Arc<AtomicU32>);

impl ClientPings {
    /// Counts the keepalive pings that `client` sends on `io`.
    pub(super) fn observe<I>(
        &self,
        io: I,
        client: ClientKind,
    ) -> impl AsyncRead + AsyncWrite + Unpin + use<I>
    where
        I: AsyncRead + AsyncWrite + Unpin,
    {
        let last_write = Arc::new(Mutex::new(Instant::now()));
        let written = last_write.clone();
        let io = InspectWriter::new(io, move |_| {
            if client != ClientKind::Proxy {
                *written.lock() = Instant::now();
            }
        });
        let (count, mut scanner) = (self.0.clone(), FrameScanner::of_client());
        InspectReader::new(io, move |bytes| {
            let is_keepalive = || match client {
                ClientKind::Proxy => true,
                ClientKind::Workload | ClientKind::Unknown | ClientKind::Edge => {
                    let last_write = last_write.lock();
                    last_write.elapsed() >= QUIET_PERIOD
                }
            };
            if scanner.count(bytes, FrameHeader::is_ping) > 0 && is_keepalive() {
                count.fetch_add(1, Ordering::Relaxed);
            }
        })
    }
}

/// The clients that have used one connection to a server, each with its last known ping count.
#[derive(Debug, Default)]
pub(super) struct PingWatch(HashMap<usize, (Weak<AtomicU32>, u32), RandomState>);

impl PingWatch {
    pub(super) fn insert(&mut self, client: &ClientPings) {
        let entry = self.0.entry(Arc::as_ptr(&client.0).addr());
        entry.or_insert_with(|| (Arc::downgrade(&client.0), client.0.load(Ordering::Relaxed)));
    }

    /// Returns whether a client has pinged since the last call, and evicts disconnected clients.
    pub(super) fn take_pinged(&mut self) -> bool {
        let mut pinged = false;
        self.0.retain(|_, (client, last_count)| {
            let Some(client) = client.upgrade() else {
                return false;
            };
            let count = client.load(Ordering::Relaxed);
            pinged |= std::mem::replace(last_count, count) != count;
            true
        });
        pinged
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::frames::{PING, PREFACE, frame};

    #[tokio::test]
    async fn a_ping_right_after_data_is_not_a_keepalive() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(1024);
        let pings = ClientPings::default();
        let mut server = pings.observe(server, ClientKind::Workload);
        client.write_all(PREFACE).await.unwrap();
        for (is_quiet, expected) in [(false, 0), (true, 1)] {
            server.write_all(b"data").await.unwrap();
            if is_quiet {
                assert!(
                    tokio::time::timeout(QUIET_PERIOD, server.read_u8())
                        .await
                        .is_err()
                );
            }
            client.write_all(&frame(PING, 0, 0, &[0; 8])).await.unwrap();
            assert!(server.read(&mut [0; 1024]).await.unwrap() > 0);
            assert_eq!(pings.0.load(Ordering::Relaxed), expected);
        }
    }
}
