//! Sends a check to its authorizer, and reads the response.
//!
//! A check is routed like the application's requests, so it uses the authorizer's routes, load
//! balancer and mTLS.

use super::decision::CheckError;
use crate::router::{ClientInfo, Destination, RESOLVE_TIMEOUT, Router};
use crate::shared::WorkerContext;
use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use proxy_core::telemetry::metrics::{Direction, Metrics};
use proxy_core::util::dns_client::HostResolver;
use proxy_rules::snapshot::{Authorizer, Locality, Resolution, Snapshot};
use proxy_wire::http::{Body, ERROR_HEADER};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio::time::Instant;

/// The checks that one worker may have in flight to one authorizer. A slow authorizer then cannot
/// exhaust the memory, or affect the others.
const MAX_IN_FLIGHT: usize = 4_096;
/// The limit on the body of a response, which fits a login page. A longer body is dropped.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// The routes of the host of a gateway's request.
pub(crate) trait HostRoutes: Sync {
    /// Returns the router and the routes for a check, if the host has a route for it.
    fn select(&self, check: &Parts) -> Option<(&Router, &Destination)>;
}

/// One worker's client for all authorizers.
#[derive(Debug)]
pub(crate) struct AuthorizerClient {
    shared: WorkerContext,
    locality: Locality,
    dns: Arc<HostResolver>,
    is_gateway: bool,
    /// Created on first use, because few proxies need it.
    router: OnceLock<Box<Router>>,
    destinations: Mutex<DestinationCache>,
    /// By the authorizer's listener or host. Each check in flight holds a reference.
    in_flight: Mutex<HashMap<Arc<str>, Arc<()>>>,
}

/// The authorizers that are bound to one snapshot.
#[derive(Debug, Default)]
struct DestinationCache {
    snapshot: Weak<Snapshot>,
    by_listener: HashMap<Arc<str>, Arc<Destination>>,
}

impl AuthorizerClient {
    /// Creates a sidecar's client, without connections.
    pub(crate) fn new(shared: WorkerContext, locality: Locality, dns: Arc<HostResolver>) -> Self {
        Self {
            shared,
            locality,
            dns,
            is_gateway: false,
            router: OnceLock::new(),
            destinations: Mutex::default(),
            in_flight: Mutex::default(),
        }
    }

    /// Makes this a gateway's client, which applies a `BackendTLSPolicy` to meshed endpoints too.
    pub(crate) fn for_gateway(mut self) -> Self {
        self.is_gateway = true;
        self
    }

    /// Returns the authorizer's response, with its trailers among the headers.
    pub(super) async fn send(
        &self,
        authorizer: &Authorizer,
        check: Request<Body>,
        routes: Option<&dyn HostRoutes>,
    ) -> Result<Response<Bytes>, CheckError> {
        let (head, body) = check.into_parts();
        let bound;
        let (key, (router, destination)) = match authorizer {
            Authorizer::Problem(problem) => return Err(CheckError::Config(problem.clone())),
            Authorizer::Listener(name) => {
                bound = self.destination(name).await?;
                (name, (self.router(), &*bound))
            }
            Authorizer::SameHost => {
                let selected = routes.and_then(|routes| routes.select(&head));
                let selected = selected.ok_or(CheckError::NoRoute)?;
                (&selected.1.name, selected)
            }
        };
        let _in_flight = self.count_in_flight(key)?;
        let (client, check) = (ClientInfo::default(), Request::from_parts(head, body));
        read(
            router
                .route(destination, &client, check, Instant::now())
                .await,
        )
        .await
    }

    fn count_in_flight(&self, key: &Arc<str>) -> Result<Arc<()>, CheckError> {
        let mut in_flight = self.in_flight.lock();
        if !in_flight.contains_key(key) {
            in_flight.retain(|_, count| Arc::strong_count(count) > 1);
        }
        let count = in_flight.entry(key.clone()).or_default();
        let has_capacity = Arc::strong_count(count) <= MAX_IN_FLIGHT;
        has_capacity
            .then(|| count.clone())
            .ok_or(CheckError::Overloaded)
    }

    fn router(&self) -> &Router {
        self.router.get_or_init(|| {
            // Checks are not the workload's traffic, so they are counted where nothing reads them.
            let uncounted = WorkerContext {
                metrics: Metrics::new(),
                ..self.shared.clone()
            };
            let router = Router::new(uncounted, Direction::Outbound, self.locality.clone());
            let router = router.with_dns(self.dns.clone());
            Box::new(if self.is_gateway {
                router.for_gateway()
            } else {
                router
            })
        })
    }

    /// Returns the authorizer's current routes. The router keeps the connections between snapshots.
    async fn destination(&self, name: &Arc<str>) -> Result<Arc<Destination>, CheckError> {
        if let Some(bound) = self.bind(name) {
            return Ok(bound);
        }
        let deadline = Instant::now() + RESOLVE_TIMEOUT;
        match self.shared.resolver.resolve(name, deadline).await {
            Resolution::Found(_) => self.bind(name).ok_or(CheckError::NoService),
            Resolution::Missing => Err(CheckError::NoService),
            Resolution::Unavailable => Err(CheckError::Unresolved),
        }
    }

    /// Binds a listener of the current snapshot. Returns `None` if that has no such HTTP listener.
    fn bind(&self, name: &Arc<str>) -> Option<Arc<Destination>> {
        let snapshot = self.shared.snapshot(Arc::clone);
        let mut cache = self.destinations.lock();
        if !std::ptr::eq(cache.snapshot.as_ptr(), Arc::as_ptr(&snapshot)) {
            cache.snapshot = Arc::downgrade(&snapshot);
            cache.by_listener.clear();
        }
        if let Some(bound) = cache.by_listener.get(name) {
            return Some(bound.clone());
        }
        let routes = snapshot.listeners.get(name)?.routes.as_ref()?;
        let routes = snapshot.routes.get(routes);
        let mut destination = self.router().bind(name.clone(), routes, &snapshot);
        destination.subscription = Some(name.clone());
        destination.is_internal = true;
        let bound = cache.by_listener.entry(name.clone());
        Some(bound.or_insert(Arc::new(destination)).clone())
    }
}

async fn read(response: Response<Body>) -> Result<Response<Bytes>, CheckError> {
    let (mut head, mut body) = response.into_parts();
    // The status of a proxy's failure is not the authorizer's decision.
    if let Some(reason) = head.headers.get(ERROR_HEADER) {
        let reason = reason.to_str().unwrap_or_default();
        return Err(CheckError::Proxy(reason.to_owned()));
    }
    let mut content = Vec::new();
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(data) if content.len() + data.len() > MAX_RESPONSE_BYTES => {
                content.clear();
                head.headers.remove(CONTENT_ENCODING);
                break;
            }
            Ok(data) => content.extend_from_slice(&data),
            Err(frame) => head
                .headers
                .extend(frame.into_trailers().unwrap_or_default()),
        }
    }
    Ok(Response::from_parts(head, content.into()))
}
