//! One worker's cache of listeners and virtual hosts, each bound when it first has traffic.
//!
//! The cache owns every [`HostView`] and connections refer to them weakly, so an idle connection
//! does not retain old routes.

use super::access::BoundPolicy;
use super::termination::{KeyExchange, server_config};
use super::{GatewayServer, gateway_in, service_label};
use crate::router::Destination;
use parking_lot::MutexGuard;
use proxy_core::telemetry::metrics::{Direction, RequestLabels, RequestMetrics};
use proxy_rules::edge::host::{self, NormalizedHost};
use proxy_rules::edge::trusted_headers::TrustedHeaders;
use proxy_rules::redirect::ListenerOrigin;
use proxy_rules::snapshot::{
    AccessLogConfig, AcmeChallenge, Gateway, GatewayListener, GatewayPolicy, GatewayPort,
    GatewaySnapshot, HttpPolicy, ListenerProtocol, RuleScope, Snapshot, TracingConfig, VirtualHost,
};
use rustls::ServerConfig;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// The views are dropped at this number, because a client can ask for any host. Each has about
/// 1 KiB. The config bounds the other entries of the cache.
const MAX_VIEWS: usize = 4_096;

/// Everything that a request for one host and port needs, under one snapshot.
#[derive(Debug)]
pub(super) struct HostView {
    snapshot: Weak<Snapshot>,
    /// The host as the client sent it.
    requested: Box<[u8]>,
    /// `None` if that is invalid.
    pub(super) host: Option<NormalizedHost>,
    pub(super) port: Arc<GatewayPort>,
    /// The most specific listener for the host. It need not be one for HTTP.
    pub(super) listener: Option<Arc<GatewayListener>>,
    /// The listener's policy.
    pub(super) policy: Option<BoundPolicy>,
    /// The listener's virtual hosts that match, in order of precedence.
    pub(super) virtual_hosts: Vec<Arc<BoundVirtualHost>>,
    pub(super) trusted_headers: Arc<TrustedHeaders>,
    /// The open challenge for the host, which precedes policies and routes.
    pub(super) acme_challenge: Option<Arc<AcmeChallenge>>,
    pub(super) service: Arc<str>,
    /// The metrics of requests that reach no backend.
    pub(super) unrouted: Arc<RequestMetrics>,
    pub(super) gateway: Arc<Gateway>,
    pub(super) access_log: Option<Arc<AccessLogConfig>>,
    pub(super) tracing: Option<Arc<TracingConfig>>,
}

impl HostView {
    /// Returns whether this is the view of `requested` under `snapshot`.
    pub(super) fn is_for(&self, requested: &[u8], snapshot: &Arc<Snapshot>) -> bool {
        self.is_under(snapshot) && *self.requested == *requested
    }

    pub(super) fn is_under(&self, snapshot: &Arc<Snapshot>) -> bool {
        std::ptr::eq(self.snapshot.as_ptr(), Arc::as_ptr(snapshot))
    }
}

/// The routes of a virtual host on one port, with their load balancers and policies.
#[derive(Debug)]
pub(super) struct BoundVirtualHost {
    /// Also prevents the reuse of the address that is the cache's key.
    config: Weak<VirtualHost>,
    pub(super) hostname: Arc<str>,
    pub(super) destination: Destination,
    /// By the index of the route. Empty if no route has a policy.
    pub(super) policies: Vec<Option<BoundPolicy>>,
    /// Likewise.
    pub(super) scopes: Vec<Option<Arc<RuleScope>>>,
    /// Likewise.
    pub(super) http_policies: Vec<Option<Arc<HttpPolicy>>>,
}

#[derive(Debug, Default)]
pub(super) struct BindingCache {
    snapshot: Weak<Snapshot>,
    gateway: Option<Arc<Gateway>>,
    /// By the listener's ID.
    tls: HashMap<(Arc<str>, KeyExchange), Arc<ServerConfig>>,
    /// By port and by the address of the config, with whether the endpoints are current.
    virtual_hosts: HashMap<(u16, usize), (Arc<BoundVirtualHost>, bool)>,
    views: HashMap<(u16, Box<[u8]>), Arc<HostView>>,
    /// With the routes that they come from, which a change of endpoints does not replace.
    trusted_headers: (Weak<GatewaySnapshot>, Arc<TrustedHeaders>),
}

impl BindingCache {
    fn trusted_headers(&mut self, served: &Arc<GatewaySnapshot>) -> Arc<TrustedHeaders> {
        let (source, headers) = &mut self.trusted_headers;
        if !std::ptr::eq(source.as_ptr(), Arc::as_ptr(served)) {
            *source = Arc::downgrade(served);
            *headers = Arc::new(TrustedHeaders::new(served));
        }
        Arc::clone(headers)
    }
}

impl GatewayServer {
    /// Returns the cache and the current snapshot, after evicting the entries that are outdated.
    pub(super) fn sync_bindings(&self) -> (MutexGuard<'_, BindingCache>, Arc<Snapshot>) {
        let mut cache = self.bindings.lock();
        let snapshot = self.shared.snapshot(Arc::clone);
        if std::ptr::eq(cache.snapshot.as_ptr(), Arc::as_ptr(&snapshot)) {
            return (cache, snapshot);
        }
        let gateway = gateway_in(&snapshot);
        if cache.gateway.as_ref().map(Arc::as_ptr) != gateway.as_ref().map(Arc::as_ptr) {
            *cache = BindingCache {
                gateway,
                ..BindingCache::default()
            };
        }
        cache.snapshot = Arc::downgrade(&snapshot);
        cache.views.clear();
        cache.virtual_hosts.retain(|_, (bound, is_current)| {
            *is_current = false;
            bound.config.strong_count() > 0
        });
        (cache, snapshot)
    }

    /// Returns the TLS config of a listener on one of `gateway`'s ports.
    pub(super) fn tls_config(
        &self,
        gateway: &Arc<Gateway>,
        port: &GatewayPort,
        listener: &GatewayListener,
        exchange: KeyExchange,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let (mut cache, _) = self.sync_bindings();
        let is_current = cache.gateway.as_ref().map(Arc::as_ptr) == Some(Arc::as_ptr(gateway));
        let key = (listener.id.clone(), exchange);
        if is_current && let Some(config) = cache.tls.get(&key) {
            return Ok(config.clone());
        }
        let validation = port.validation(listener).map(Arc::as_ref);
        let config = server_config(
            listener,
            validation,
            &self.settings.shared.tickets,
            exchange,
        )?;
        if is_current {
            cache.tls.insert(key, config.clone());
        }
        Ok(config)
    }

    /// Returns the current view of a requested host, or `None` if the port has been removed.
    pub(super) fn host_view(&self, port: u16, requested: &[u8]) -> Option<Arc<HostView>> {
        let (mut cache, snapshot) = self.sync_bindings();
        let key: (u16, Box<[u8]>) = (port, requested.into());
        if let Some(view) = cache.views.get(&key) {
            return Some(view.clone());
        }
        let view = Arc::new(self.build_view(&mut cache, &snapshot, port, requested)?);
        if cache.views.len() >= MAX_VIEWS {
            cache.views.clear();
        }
        cache.views.insert(key, view.clone());
        Some(view)
    }

    fn build_view(
        &self,
        cache: &mut BindingCache,
        snapshot: &Arc<Snapshot>,
        number: u16,
        requested: &[u8],
    ) -> Option<HostView> {
        let served = snapshot.gateway.as_ref()?;
        let port = served.gateway.port(number)?;
        let service = service_label(&served.gateway, number);
        let host = host::normalize(requested);
        let listener = host.as_ref().and_then(|host| port.listener(&host.name));
        let mut virtual_hosts = Vec::new();
        if let Some((host, listener)) = host.as_ref().zip(listener) {
            let origin = ListenerOrigin::new(number, listener.protocol == ListenerProtocol::Https);
            served.find_virtual_host(listener, &host.name, |config| {
                let bound = self.bind_virtual_host(cache, snapshot, &service, origin, config);
                virtual_hosts.push(bound);
                None::<()>
            });
        }
        let policy = listener.and_then(|listener| listener.policy.as_ref());
        Some(HostView {
            snapshot: Arc::downgrade(snapshot),
            requested: requested.into(),
            acme_challenge: host
                .as_ref()
                .and_then(|it| served.gateway.acme_challenge(&it.name)),
            host,
            port: port.clone(),
            listener: listener.cloned(),
            policy: policy.map(|policy| BoundPolicy::new(policy, number, &self.shared)),
            virtual_hosts,
            trusted_headers: cache.trusted_headers(served),
            unrouted: self.shared.metrics.requests(RequestLabels {
                direction: Direction::Outbound,
                service: service.to_string(),
                route: String::new(),
                backend: String::new(),
                peer: String::new(),
            }),
            service,
            gateway: served.gateway.clone(),
            access_log: snapshot
                .inbound
                .as_ref()
                .and_then(|it| it.access_log.clone()),
            tracing: snapshot.tracing().cloned(),
        })
    }

    fn bind_virtual_host(
        &self,
        cache: &mut BindingCache,
        snapshot: &Snapshot,
        service: &Arc<str>,
        origin: ListenerOrigin,
        config: &Arc<VirtualHost>,
    ) -> Arc<BoundVirtualHost> {
        let key = (origin.port, Arc::as_ptr(config).addr());
        if let Some((bound, is_current)) = cache.virtual_hosts.get_mut(&key)
            && (*is_current || self.router.refresh(&bound.destination, snapshot))
        {
            *is_current = true;
            return bound.clone();
        }
        let routes = Some(&config.routes);
        let mut destination = self.router.bind(service.clone(), routes, snapshot);
        destination.origin = Some(origin);
        let bind = |it: &Arc<GatewayPolicy>| BoundPolicy::new(it, origin.port, &self.shared);
        let policies = config.policies.iter();
        let bound = Arc::new(BoundVirtualHost {
            config: Arc::downgrade(config),
            hostname: config.hostname.clone(),
            scopes: config.scopes.clone(),
            http_policies: config.http_policies.clone(),
            destination,
            policies: policies.map(|policy| policy.as_ref().map(bind)).collect(),
        });
        cache.virtual_hosts.insert(key, (bound.clone(), true));
        bound
    }
}
