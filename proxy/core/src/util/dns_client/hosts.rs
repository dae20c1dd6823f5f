//! Resolves the hosts of external services, with a bounded cache.

use super::DnsUpstreams;
use crate::util::supervise::Tasks;
use futures_util::FutureExt;
use futures_util::future::{Either, Shared, select};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// The bounds on how long an answer is used, in seconds. Envoy refreshes every five.
const CACHE_SECONDS: (u32, u32) = (1, 5);
/// How long a lookup may delay traffic that has other addresses to use: those of an expired answer,
/// or those of the other IP family. Some resolvers never respond to AAAA queries.
const GRACE_PERIOD: Duration = Duration::from_millis(250);
/// The cache is cleared at this size. A wildcard lets an application ask for any number of hosts.
const MAX_CACHED_HOSTS: usize = 1_024;
/// The limit on concurrent lookups, each of which takes up to six sockets.
const MAX_LOOKUPS: usize = 32;
/// More addresses of one family than a large service publishes.
const MAX_ADDRESSES: usize = 64;
/// The TC flag, in the third byte of a DNS header (RFC 1035 §4.1.1).
const TRUNCATED: u8 = 0b10;

/// The address that an application chose for a host.
#[derive(Debug, Clone, Copy)]
pub struct DialledAddress {
    /// The original destination of its connection.
    pub address: IpAddr,
    /// When it connected. Its own lookup was earlier.
    pub at: Instant,
    /// Whether the host's other addresses may stand in for this one. Those of a `tcp` port may not,
    /// because they can be different servers, such as a primary and its replicas.
    pub may_fail_over: bool,
}

#[derive(Debug, Clone)]
struct Answer {
    addresses: Arc<[IpAddr]>,
    /// When the queries were sent.
    started: Instant,
    expires: Instant,
}

/// A lookup in flight, which outlives the requests that wait for it.
#[derive(Debug, Clone)]
struct Lookup {
    started: Instant,
    answer: Shared<oneshot::Receiver<Answer>>,
}

#[derive(Debug, Clone, Default)]
struct CachedHost {
    answer: Option<Answer>,
    lookup: Option<Lookup>,
}

/// The addresses of one family, and their shortest TTL in seconds.
type Records = (Vec<IpAddr>, u32);

/// A caching resolver of fully qualified names. The default one resolves nothing.
#[derive(Debug)]
pub struct HostResolver {
    upstreams: DnsUpstreams,
    cache: Mutex<HashMap<Box<str>, CachedHost>>,
    lookups: Arc<Semaphore>,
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
            lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)),
        }
    }

    /// Returns whether an address is that of one of the name servers.
    pub fn is_name_server(&self, address: SocketAddr) -> bool {
        let is_same = |server: &SocketAddr| {
            (server.ip(), server.port()) == (address.ip().to_canonical(), address.port())
        };
        address.port() == 53 && self.upstreams.current().iter().any(is_same)
    }

    /// Returns the addresses of `host`, IPv4 first. While the resolvers fail, returns the last
    /// known ones. An answer that lacks the `dialled` address is not used if the application's own
    /// may be newer.
    pub async fn resolve(
        self: &Arc<Self>,
        host: &str,
        dialled: Option<DialledAddress>,
        tasks: &Tasks,
    ) -> Arc<[IpAddr]> {
        let is_usable = |answer: &Answer| {
            dialled
                .is_none_or(|it| answer.started >= it.at || answer.addresses.contains(&it.address))
        };
        loop {
            let cached = self.cache().get(host).cloned().unwrap_or_default();
            let known = cached.answer.filter(is_usable);
            if let Some(known) = known.as_ref().filter(|it| it.expires > Instant::now()) {
                return known.addresses.clone();
            }
            let lookup = match cached.lookup {
                Some(lookup) => lookup,
                None => self.start_lookup(host, tasks).await,
            };
            let answer = match known.filter(|known| !known.addresses.is_empty()) {
                None => lookup.answer.await,
                Some(stale) => timeout_at(lookup.started + GRACE_PERIOD, lookup.answer)
                    .await
                    .unwrap_or(Ok(stale)),
            };
            match answer {
                Ok(answer) if is_usable(&answer) => return answer.addresses,
                // The lookup started before the application connected.
                Ok(_) => {}
                // The process is exiting.
                Err(_) => return Arc::default(),
            }
        }
    }

    fn cache(&self) -> MutexGuard<'_, HashMap<Box<str>, CachedHost>> {
        self.cache.lock()
    }

    async fn start_lookup(self: &Arc<Self>, host: &str, tasks: &Tasks) -> Lookup {
        let permit = self.lookups.clone().acquire_owned().await;
        let mut cache = self.cache();
        if cache.len() >= MAX_CACHED_HOSTS && !cache.contains_key(host) {
            cache.clear();
        }
        let cached = cache.entry(host.into()).or_default();
        // Another lookup may have started meanwhile.
        if let Some(lookup) = &cached.lookup {
            return lookup.clone();
        }
        let (resolver, host, previous) = (self.clone(), host.to_owned(), cached.answer.clone());
        let (started, (sender, receiver)) = (Instant::now(), oneshot::channel());
        tasks.spawn(async move {
            let previous = previous.map(|it| it.addresses).unwrap_or_default();
            let answer = resolver.look_up(&host, &previous, started).await;
            drop(permit);
            if let Some(cached) = resolver.cache().get_mut(host.as_str()) {
                (cached.answer, cached.lookup) = (Some(answer.clone()), None);
            }
            sender.send(answer).ok();
        });
        let answer = receiver.shared();
        cached.lookup.insert(Lookup { started, answer }).clone()
    }

    /// Queries both families. One without a conclusive response keeps its `previous` addresses.
    async fn look_up(&self, host: &str, previous: &[IpAddr], started: Instant) -> Answer {
        let v4 = pin!(self.query(host, RecordType::A));
        let v6 = pin!(self.query(host, RecordType::AAAA));
        let (v4, v6) = match select(v4, v6).await {
            Either::Left((v4, v6)) => with_other_family(v4, v6).await,
            Either::Right((v6, v4)) => {
                let (v6, v4) = with_other_family(v6, v4).await;
                (v4, v6)
            }
        };
        let (mut addresses, mut seconds) = (Vec::new(), CACHE_SECONDS.1);
        for (records, is_ipv4) in [(v4, true), (v6, false)] {
            if let Some((found, ttl)) = records {
                addresses.extend(found);
                seconds = seconds.min(ttl);
            } else {
                addresses.extend(previous.iter().filter(|it| it.is_ipv4() == is_ipv4));
            }
        }
        let seconds = if addresses.is_empty() { 0 } else { seconds };
        Answer {
            addresses: addresses.into(),
            started,
            expires: Instant::now() + Duration::from_secs(seconds.max(CACHE_SECONDS.0).into()),
        }
    }

    /// Returns `None` if no resolver gave a conclusive response.
    async fn query(&self, host: &str, family: RecordType) -> Option<Records> {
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
        let ttl = response.answers.iter().map(|record| record.ttl).min();
        let addresses = addresses.take(MAX_ADDRESSES).map(|it| it.to_canonical());
        Some((addresses.collect(), ttl.unwrap_or(u32::MAX)))
    }
}

/// Waits for the second family, but only briefly if the first has addresses (RFC 8305 §3).
async fn with_other_family(
    first: Option<Records>,
    second: impl Future<Output = Option<Records>>,
) -> (Option<Records>, Option<Records>) {
    let second = if first.as_ref().is_some_and(|(found, _)| !found.is_empty()) {
        timeout(GRACE_PERIOD, second).await.ok().flatten()
    } else {
        second.await
    };
    (first, second)
}
