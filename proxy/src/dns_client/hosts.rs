//! Resolves the hosts of external services, with a bounded cache.

use super::DnsUpstreams;
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a result is used. Envoy refreshes as often, and few records have a shorter TTL.
const CACHE_TIME: Duration = Duration::from_secs(5);
/// The cache is cleared at this size. A wildcard lets an application ask for any number of hosts.
const MAX_CACHED_HOSTS: usize = 1_024;
/// The limit on concurrent lookups, each of which takes up to six sockets.
const MAX_LOOKUPS: usize = 32;
/// More addresses of one family than a large service publishes.
const MAX_ADDRESSES: usize = 32;
/// The TC flag, in the third byte of a DNS header (RFC 1035 §4.1.1).
const TRUNCATED: u8 = 0b10;

type HostCache = HashMap<Box<str>, (Instant, Arc<[IpAddr]>)>;

/// A caching resolver of fully qualified names. The default one resolves nothing.
#[derive(Debug)]
pub struct HostResolver {
    upstreams: DnsUpstreams,
    cache: Mutex<HostCache>,
    lookups: Semaphore,
}

impl Default for HostResolver {
    fn default() -> Self {
        Self::new(DnsUpstreams::from_addresses(Vec::new()))
    }
}

impl HostResolver {
    /// Creates a resolver that queries `upstreams`.
    pub fn new(upstreams: DnsUpstreams) -> Self {
        Self {
            upstreams,
            cache: Mutex::default(),
            lookups: Semaphore::new(MAX_LOOKUPS),
        }
    }

    /// Returns the addresses of `host`, IPv4 first. While the resolvers fail, returns the last
    /// known ones.
    pub async fn resolve(&self, host: &str) -> Arc<[IpAddr]> {
        if let Some(addresses) = self.fresh(host) {
            return addresses;
        }
        let _permit = self.lookups.acquire().await;
        // Another lookup may have finished meanwhile.
        if let Some(addresses) = self.fresh(host) {
            return addresses;
        }
        let (v4, v6) = tokio::join!(
            self.query(host, RecordType::A),
            self.query(host, RecordType::AAAA)
        );
        let has_failed = v4.is_none() || v6.is_none();
        let mut addresses: Arc<[IpAddr]> = v4.into_iter().chain(v6).flatten().collect();
        let mut cache = self.cache();
        if has_failed && addresses.is_empty() {
            let Some((_, stale)) = cache.get(host) else {
                return addresses;
            };
            addresses = stale.clone();
        }
        if cache.len() >= MAX_CACHED_HOSTS {
            cache.clear();
        }
        cache.insert(host.into(), (Instant::now(), addresses.clone()));
        addresses
    }

    fn cache(&self) -> MutexGuard<'_, HostCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fresh(&self, host: &str) -> Option<Arc<[IpAddr]>> {
        let cache = self.cache();
        let (resolved_at, addresses) = cache.get(host)?;
        (resolved_at.elapsed() < CACHE_TIME).then(|| addresses.clone())
    }

    /// Returns `None` if no resolver gave a conclusive response.
    async fn query(&self, host: &str, family: RecordType) -> Option<Vec<IpAddr>> {
        let mut name = Name::from_ascii(host).ok()?;
        name.set_fqdn(true);
        let mut request = Message::new(0, MessageType::Query, OpCode::Query);
        request.metadata.recursion_desired = true;
        request.queries.push(Query::query(name, family));
        let packet = request.to_vec().ok()?;
        let mut response = self.upstreams.query(&packet, true).await?;
        if *response.get(2)? & TRUNCATED != 0 {
            response = self.upstreams.query(&packet, false).await?;
        }
        if super::is_server_failure(&response) {
            return None;
        }
        let response = Message::from_vec(&response).ok()?;
        let records = response.answers.iter();
        let addresses = records.filter_map(|record| record.data.ip_addr());
        Some(addresses.take(MAX_ADDRESSES).collect())
    }
}
