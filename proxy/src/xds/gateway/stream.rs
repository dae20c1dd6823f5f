//! A gateway's state for one xDS stream: the deferred ACKs, the grace period and the key requests.
//!
//! The Gateway is ACKed once it is published and its ports are open, and shards once they are
//! published. Until then, `--wait` does not return, and the controller removes no cluster that the
//! previous version still uses.

use super::GatewayState;
use super::backup::KeyBackup;
use super::fetch::KeyFetcher;
use super::keys::LoadedKey;
use crate::xds::state::XdsState;
use crate::xds::stream::{XdsStreamError, sleep_until};
use proxy_rules::snapshot::{Gateway, GatewayPorts};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;
use xds_api::envoy::config::core::v3::Node;
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::type_url::TypeUrl;

/// How long a version waits for resources that may not exist. They arrive within one round trip.
const GRACE_PERIOD: Duration = Duration::from_millis(250);
/// How long to wait for a port in use. The bind is retried after a second.
const BIND_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long an ACK waits for endpoints, routes and keys. The controller sends nothing else of the
/// type meanwhile.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The status of the last LDS response that had the Gateway.
enum ListenerAck {
    Sent,
    /// The next LDS ACK is for that response.
    Expected,
    Deferred(Box<DeltaDiscoveryRequest>),
    /// A NACK was sent. The Gateway is requested again once it can be served.
    Rejected,
}

/// An event that [`GatewayStream::handle`] must process.
pub(in crate::xds) enum GatewayEvent {
    Keys(Result<Vec<LoadedKey>, Status>),
    GraceOver,
    /// The Gateway is served, or else here is the reason.
    ListenerDue(Option<String>),
    RoutesDue,
}

/// The gateway's part of an xDS stream.
pub(in crate::xds) struct GatewayStream {
    fetcher: KeyFetcher,
    /// The newest version of the Gateway, and when this stream first saw it.
    latest: (Option<Arc<Gateway>>, Instant),
    grace_deadline: Option<Instant>,
    listener_ack: ListenerAck,
    /// The deferred ACK of an RDS response, with its deadline.
    routes_ack: Option<(DeltaDiscoveryRequest, Instant)>,
}

impl GatewayStream {
    pub(in crate::xds) fn new(
        channel: Channel,
        node: Node,
        gateway: String,
        backup: KeyBackup,
    ) -> Self {
        Self {
            fetcher: KeyFetcher::new(channel, node, gateway, backup),
            latest: (None, Instant::now()),
            grace_deadline: None,
            listener_ack: ListenerAck::Sent,
            routes_ack: None,
        }
    }

    /// Notes whether a response has the Gateway. Call this before the response is applied.
    pub(in crate::xds) fn observe(&mut self, response: &DeltaDiscoveryResponse, state: &XdsState) {
        let is_listener = response.type_url == TypeUrl::Listener.as_str();
        let Some(gateway) = state.gateway().filter(|_| is_listener) else {
            return;
        };
        let updated = response.resources.iter().map(|resource| &resource.name);
        let mut names = updated.chain(&response.removed_resources);
        if names.any(|name| gateway.owns(TypeUrl::Listener, name)) {
            self.listener_ack = ListenerAck::Expected;
        }
    }

    /// Takes an ACK that must wait, and returns any other request.
    pub(in crate::xds) fn defer(
        &mut self,
        request: DeltaDiscoveryRequest,
    ) -> Option<DeltaDiscoveryRequest> {
        let is_reply =
            |kind: TypeUrl| request.type_url == kind.as_str() && !request.response_nonce.is_empty();
        let (is_listener, is_routes) = (is_reply(TypeUrl::Listener), is_reply(TypeUrl::Route));
        let is_ack = request.error_detail.is_none();
        if is_routes && is_ack {
            self.routes_ack = Some((request, Instant::now() + PUBLISH_TIMEOUT));
            return None;
        }
        if is_listener && matches!(self.listener_ack, ListenerAck::Expected) {
            if is_ack {
                self.listener_ack = ListenerAck::Deferred(Box::new(request));
                return None;
            }
            self.listener_ack = ListenerAck::Sent;
        }
        Some(request)
    }

    /// Waits for the next event. Cancel-safe. Call it again whenever `state` has changed.
    pub(in crate::xds) async fn next(
        &mut self,
        state: &GatewayState,
        ports: &GatewayPorts,
    ) -> GatewayEvent {
        let now = Instant::now();
        if self.latest.0.as_ref().map(Arc::as_ptr) != state.latest().map(Arc::as_ptr) {
            self.latest = (state.latest().cloned(), now);
        }
        let grace_deadline = self.grace_deadline.unwrap_or(now + GRACE_PERIOD);
        self.grace_deadline = state.is_in_grace().then_some(grace_deadline);
        self.fetcher.request(&state.missing_keys());
        let routes_deadline = self.routes_ack.as_ref().map(|(_, deadline)| *deadline);
        if routes_deadline.is_some() && !state.has_delayed_shards() {
            return GatewayEvent::RoutesDue;
        }
        let listener = listener_due(&self.listener_ack, self.latest.1, state, ports);
        tokio::select! {
            keys = self.fetcher.response() => GatewayEvent::Keys(keys),
            () = sleep_until(self.grace_deadline) => GatewayEvent::GraceOver,
            () = sleep_until(routes_deadline) => GatewayEvent::RoutesDue,
            problem = listener => GatewayEvent::ListenerDue(problem),
        }
    }

    /// Applies an event to `state`, and returns the request to send.
    pub(in crate::xds) fn handle(
        &mut self,
        event: GatewayEvent,
        state: &mut XdsState,
    ) -> Result<Option<DeltaDiscoveryRequest>, XdsStreamError> {
        match event {
            GatewayEvent::Keys(keys) => {
                let keys = keys.map_err(XdsStreamError::Keys)?;
                state.update_gateway(|gateway| gateway.add_keys(keys));
                Ok(None)
            }
            GatewayEvent::GraceOver => {
                self.grace_deadline = None;
                state.update_gateway(GatewayState::end_grace);
                Ok(None)
            }
            GatewayEvent::RoutesDue => Ok(self.routes_ack.take().map(|(ack, _)| ack)),
            GatewayEvent::ListenerDue(problem) => Ok(self.settle_listener(problem, state)),
        }
    }

    fn settle_listener(
        &mut self,
        problem: Option<String>,
        state: &mut XdsState,
    ) -> Option<DeltaDiscoveryRequest> {
        let name = Arc::clone(state.gateway()?.name());
        let previous = std::mem::replace(&mut self.listener_ack, ListenerAck::Sent);
        match (previous, problem) {
            (ListenerAck::Deferred(ack), None) => {
                state.update_gateway(GatewayState::acknowledge);
                Some(*ack)
            }
            (ListenerAck::Deferred(ack), Some(reason)) => {
                self.listener_ack = ListenerAck::Rejected;
                Some(state.reject_listener(&name, *ack, reason))
            }
            // Subscribe again, so that the server resends the Gateway and gets an ACK.
            _ => state.subscribe(&[name]),
        }
    }
}

/// Waits until the Gateway's ACK or NACK is due, and returns the reason for a NACK.
async fn listener_due(
    ack: &ListenerAck,
    received_at: Instant,
    state: &GatewayState,
    ports: &GatewayPorts,
) -> Option<String> {
    match (ack, state.delay_reason(), state.key_error()) {
        (ListenerAck::Deferred(_), Some(missing), _) => {
            tokio::time::sleep_until(received_at + PUBLISH_TIMEOUT).await;
            Some(format!("still waiting for {missing}"))
        }
        (ListenerAck::Deferred(_), None, key_error) => {
            let deadline = received_at + BIND_TIMEOUT;
            let bind_error = ports.bind_error(state.latest(), deadline).await;
            bind_error.or(key_error.map(str::to_owned))
        }
        (ListenerAck::Rejected, None, None) => {
            ports.wait_open(state.latest()).await;
            None
        }
        _ => pending().await,
    }
}
