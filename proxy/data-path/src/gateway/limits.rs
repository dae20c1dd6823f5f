//! The limits on a gateway's connections, in total and for each client, and on request heads.

use parking_lot::{Mutex, MutexGuard};
use proxy_core::config::HttpLimits;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The default size of a request head, about Envoy's. A sidecar's is too large for the Internet.
const MAX_HEADER_BYTES: u32 = 64 * 1024;
/// The default number of fields in a request head. Browsers send each cookie as a field in HTTP/2.
const MAX_HEADERS: u32 = 500;
/// An IPv6 host can use any address of its /64 network.
const IPV6_NETWORK_MASK: u128 = u128::MAX << 64;

/// Returns the limits on clients' requests. A limit that the operator has changed stays as it is.
pub(super) fn request_limits(mut limits: HttpLimits) -> HttpLimits {
    let default = HttpLimits::default();
    if limits.max_header_bytes == default.max_header_bytes {
        limits.max_header_bytes = MAX_HEADER_BYTES;
    }
    if limits.max_headers == default.max_headers {
        limits.max_headers = MAX_HEADERS;
    }
    limits
}

/// Returns the address under which a client is counted.
pub(super) fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(it) => Ipv6Addr::from_bits(it.to_bits() & IPV6_NETWORK_MASK).into(),
    }
}

/// The open connections of all workers.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimiter {
    total: AtomicU32,
    /// Has entries only for clients with a connection.
    by_client: Mutex<HashMap<IpAddr, u32>>,
}

/// A guard that counts one connection as open.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    client: Option<IpAddr>,
}

impl ConnectionLimiter {
    /// Counts a connection, unless `limit` are open.
    pub(super) fn acquire(self: &Arc<Self>, limit: u32) -> Option<ConnectionPermit> {
        let open = self.total.fetch_add(1, Relaxed);
        let permit = ConnectionPermit {
            limiter: self.clone(),
            client: None,
        };
        (open < limit).then_some(permit)
    }

    fn by_client(&self) -> MutexGuard<'_, HashMap<IpAddr, u32>> {
        self.by_client.lock()
    }
}

impl ConnectionPermit {
    /// Counts the connection for its client. Returns false if that has `limit` others.
    pub(super) fn assign(&mut self, address: IpAddr, limit: u32) -> bool {
        let client = client_key(address);
        self.client = Some(client);
        let mut by_client = self.limiter.by_client();
        let open = by_client.entry(client).or_default();
        *open += 1;
        *open <= limit
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.total.fetch_sub(1, Relaxed);
        let Some(client) = self.client else {
            return;
        };
        let mut by_client = self.limiter.by_client();
        match by_client.get_mut(&client) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                by_client.remove(&client);
            }
        }
    }
}
