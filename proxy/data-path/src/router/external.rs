//! The client of an external service's cluster, with one connection pool for each host and
//! dialled address.

use super::endpoint::OpaqueError;
use crate::shared::WorkerContext;
use http::uri::Scheme;
use http::{Response, Uri, Version};
use parking_lot::Mutex;
use proxy_core::config::HttpLimits;
use proxy_core::util::dns_client::{DialledAddress, HostResolver};
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::ExternalCluster;
use proxy_wire::http::{Body, BoxedRequest, ExchangeError, Failure, HttpClient, request_host};
use proxy_wire::tcp::Stream;
use proxy_wire::tls::ExternalTlsClient;
use proxy_wire::transport::{ExternalConnector, ExternalStream};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsStream;

/// The pools are dropped at this number. A wildcard lets an application ask for any number of
/// hosts.
const MAX_POOLS: usize = 256;

/// A host, and the one of its addresses that the application chose.
type PoolKey = (Arc<str>, Option<IpAddr>);

/// The connections to a host, which go only to these addresses.
#[derive(Debug)]
struct HostPool {
    addresses: Arc<[IpAddr]>,
    client: Arc<HttpClient>,
}

/// The proxy that connects to external servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExternalUser {
    Sidecar,
    /// It presents the Gateway's backend certificate, unless the service has its own.
    IngressGateway,
    /// It connects for other workloads, which must not reach its link-local addresses.
    EgressGateway,
}

/// The transport of the one endpoint that stands for all servers of an external cluster.
#[derive(Debug)]
pub(crate) struct ExternalClient {
    config: Arc<ExternalCluster>,
    user: ExternalUser,
    /// The TLS clients for HTTP/1 and for HTTP/2.
    tls: Option<[ExternalTlsClient; 2]>,
    dns: Arc<HostResolver>,
    connect_timeout: Duration,
    limits: HttpLimits,
    tasks: Tasks,
    log_throttle: Arc<LogThrottle<String>>,
    pools: Mutex<HashMap<PoolKey, HostPool>>,
}

impl ExternalClient {
    pub(crate) fn new(
        shared: &WorkerContext,
        dns: Arc<HostResolver>,
        config: Arc<ExternalCluster>,
        connect_timeout: Duration,
        user: ExternalUser,
    ) -> Self {
        let tls = config.tls.as_ref();
        let keys = &shared.client_keys;
        let client = |tls, is_http2| ExternalTlsClient::new(tls, is_http2).with_client_keys(keys);
        let mut tls = tls.map(|tls| [false, true].map(|is_http2| client(tls, is_http2)));
        if user == ExternalUser::IngressGateway {
            let snapshots = shared.resolver.snapshots();
            tls = tls.map(|clients| clients.map(|client| client.for_gateway(snapshots)));
        }
        Self {
            config,
            user,
            tls,
            dns,
            connect_timeout,
            limits: shared.limits,
            tasks: shared.tasks.clone(),
            log_throttle: Arc::default(),
            pools: Mutex::default(),
        }
    }

    /// Sends a request to its host. See [`HttpClient::exchange`] for `queue`.
    pub(crate) async fn exchange<Q>(
        &self,
        mut request: BoxedRequest,
        queue: impl Fn() -> Result<Q, Failure>,
    ) -> Result<Response<Body>, ExchangeError> {
        let host = self.config.hosts.select(request_host(&request));
        let host = host.ok_or(Failure::NoEndpoint)?;
        let dialled = request.extensions().get::<DialledAddress>().copied();
        let resolved = self.dns.resolve(&host, dialled, &self.tasks).await;
        let client = self.client(host, &resolved, dialled);
        if self.tls.is_some() && request.version() == Version::HTTP_2 {
            use_https(request.uri_mut());
        }
        client.exchange(request, queue).await
    }

    /// Opens an opaque connection to the `requested` host.
    pub(crate) async fn connect(
        &self,
        requested: Option<Arc<str>>,
        dialled: Option<DialledAddress>,
    ) -> Result<Stream, OpaqueError> {
        let no_host = OpaqueError::Unavailable("the external service has no exact host");
        let host = self.config.hosts.select(requested).ok_or(no_host)?;
        let resolved = self.dns.resolve(&host, dialled, &self.tasks).await;
        // The host's other addresses can be different servers. A sidecar has checked the address
        // before, but its name server may answer differently.
        let is_unverified =
            |it: DialledAddress| !it.may_fail_over && !resolved.contains(&it.address);
        if self.user == ExternalUser::EgressGateway && dialled.is_some_and(is_unverified) {
            return Err(OpaqueError::Unavailable(
                "the dialled address does not belong to the host",
            ));
        }
        let connector = self.connector(host, &resolved, dialled, false);
        Ok(match connector.dial(self.connect_timeout).await?.0 {
            ExternalStream::Plain(socket) => Stream::new(socket),
            ExternalStream::Tls(tls) => Stream::new(TlsStream::Client(*tls)),
        })
    }

    fn connector(
        &self,
        host: Arc<str>,
        resolved: &[IpAddr],
        dialled: Option<DialledAddress>,
        is_http2: bool,
    ) -> ExternalConnector {
        let is_dialled = dialled.is_some_and(|it| resolved.contains(&it.address));
        let allows_link_local = self.user != ExternalUser::EgressGateway
            && self.config.allows_link_local(&host, is_dialled);
        let tls = self.tls.as_ref();
        ExternalConnector {
            host,
            port: self.config.target_port,
            allows_link_local,
            addresses: candidates(resolved, dialled),
            tls: tls.map(|clients| clients[usize::from(is_http2)].clone()),
            log_throttle: self.log_throttle.clone(),
        }
    }

    /// Returns the pool for a host's current addresses. One that has others is dropped, and its
    /// connections close after their requests.
    fn client(
        &self,
        host: Arc<str>,
        resolved: &[IpAddr],
        dialled: Option<DialledAddress>,
    ) -> Arc<HttpClient> {
        let chosen = dialled.map(|it| it.address);
        let key = (host.clone(), chosen.filter(|it| resolved.contains(it)));
        let is_current = |pool: &HostPool| {
            let (known, mut addresses) = (&pool.addresses, resolved.iter());
            known.len() == resolved.len() && addresses.all(|it| known.contains(it))
        };
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&key).filter(|pool| is_current(pool)) {
            return pool.client.clone();
        }
        pools.retain(|(other, _), pool| *other != host || is_current(pool));
        if pools.len() >= MAX_POOLS {
            pools.clear();
        }
        let connectors =
            [false, true].map(|is_http2| self.connector(host.clone(), resolved, dialled, is_http2));
        let addresses = connectors[0].addresses.clone();
        let (timeout, tasks) = (self.connect_timeout, self.tasks.clone());
        let client = Arc::new(HttpClient::external(
            connectors,
            timeout,
            self.limits,
            tasks,
        ));
        let pool = HostPool {
            addresses,
            client: client.clone(),
        };
        pools.insert(key, pool);
        client
    }
}

/// Returns the addresses to try, in order. The dialled one is first if it belongs to the host.
fn candidates(resolved: &[IpAddr], dialled: Option<DialledAddress>) -> Arc<[IpAddr]> {
    let Some(dialled) = dialled.filter(|it| resolved.contains(&it.address)) else {
        return resolved.into();
    };
    let others = resolved.iter().copied();
    let others = others.filter(|it| dialled.may_fail_over && *it != dialled.address);
    std::iter::once(dialled.address).chain(others).collect()
}

/// Changes the `:scheme` of an HTTP/2 request, which servers compare with the transport.
pub(super) fn use_https(uri: &mut Uri) {
    let mut parts = uri.clone().into_parts();
    parts.scheme = parts.scheme.map(|_| Scheme::HTTPS);
    if let Ok(changed) = Uri::from_parts(parts) {
        *uri = changed;
    }
}
