//! Spreads the streams to an application over several connections, as separate clients would.
//!
//! Tomcat accepts 100 streams on a connection, but runs only 20 and queues the rest. The queued
//! bodies then use up the connection's window, and the running uploads starve.

use super::{Connector, Http2Pool, PoolEntry};
use crate::transport::connection::StreamLease;
use std::time::Duration;
use tokio::time::Instant;

/// A connection with this many streams is crowded, and another is opened.
const MAX_UNCROWDED_STREAMS: u32 = 20;
/// The pool size up to which crowded connections are avoided. Together they have more streams than
/// such a server has threads.
const MAX_UNCROWDED_CONNECTIONS: usize = 16;
/// How long a server may take to accept a further connection. It may be in the listen queue.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long streams share crowded connections after the server has accepted no further one.
const SHARING_PERIOD: Duration = Duration::from_secs(60);

impl Http2Pool {
    pub(super) fn avoids_crowding(&self) -> bool {
        // Otherwise, each further connection would cost a TLS handshake.
        matches!(self.connector, Connector::Plain(_))
    }

    /// Reserves a stream, or returns `None` if it needs or prefers a new connection.
    pub(super) fn lease_uncrowded(&self, entries: &[PoolEntry]) -> Option<StreamLease> {
        let connections = entries.iter().map(|entry| &entry.connection);
        for connection in connections.clone() {
            if connection.streams() < MAX_UNCROWDED_STREAMS
                && let Some(lease) = connection.lease()
            {
                return Some(lease);
            }
        }
        let is_sharing = self
            .shares_until
            .lock()
            .is_some_and(|end| Instant::now() < end);
        if entries.len() < MAX_UNCROWDED_CONNECTIONS && !is_sharing {
            return None;
        }
        let usable = connections.filter(|connection| connection.has_capacity());
        usable
            .min_by_key(|connection| connection.streams())?
            .lease()
    }

    /// Adds a connection if the open ones are merely crowded, and shares them if the server does
    /// not accept it. Returns `None` if they have no capacity.
    pub(super) async fn lease_beside_crowded(&self, timeout: Duration) -> Option<StreamLease> {
        let has_capacity = |entry: &PoolEntry| entry.connection.has_capacity();
        if !self.avoids_crowding() || !self.connections().iter().any(has_capacity) {
            return None;
        }
        // A server at its limit completes the TCP handshake, and then closes or stays silent.
        let accepted = async {
            let entry = self.connect(timeout).await.ok()?;
            entry.connection.is_greeted().await.then_some(entry)
        };
        if let Ok(Some(entry)) = tokio::time::timeout(ACCEPT_TIMEOUT, accepted).await
            && let Ok(lease) = self.insert(entry)
        {
            return Some(lease);
        }
        tracing::debug!("the server accepts no further connection; sharing the open ones");
        *self.shares_until.lock() = Some(Instant::now() + SHARING_PERIOD);
        self.lease_uncrowded(&self.connections())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::config::HttpLimits;
    use proxy_core::testing::apps::{TEST_TIMEOUT, raw};
    use proxy_core::util::net::Dialer;
    use proxy_core::util::supervise;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    /// Checks the streams on each connection to a server that closes those beyond its limit.
    async fn check(server_limit: usize, streams: usize, expected: &[u32]) {
        let slots = Arc::new(Semaphore::new(server_limit));
        let server = raw(move |stream| {
            let slot = slots.clone().try_acquire_owned();
            async move {
                if let Ok(_slot) = slot {
                    let mut connection = h2::server::handshake(stream).await.unwrap();
                    connection.accept().await;
                }
            }
        });
        let dialer = Dialer::new(vec![server]);
        let pool = Http2Pool::plain(dialer, HttpLimits::default(), supervise::tasks().0);
        let mut leases = Vec::new();
        for _ in 0..streams {
            leases.push(pool.lease(TEST_TIMEOUT).await.unwrap());
        }
        let entries = pool.connections();
        let counts = entries.iter().map(|entry| entry.connection.streams());
        assert_eq!(Vec::from_iter(counts), expected);
    }

    #[tokio::test]
    async fn a_connection_gets_no_more_streams_than_tomcat_runs() {
        check(100, 45, &[20, 20, 5]).await;
        check(100, 800, &[50; 16]).await;
    }

    #[tokio::test]
    async fn streams_share_the_connections_that_a_server_accepts() {
        check(1, 30, &[30]).await;
        check(2, 60, &[30, 30]).await;
    }
}
