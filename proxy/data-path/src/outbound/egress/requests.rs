//! Applies the egress policy to each HTTP request, because one connection may name several hosts.

use super::EGRESS_CONNECT_TIMEOUT;
use super::connection::EgressConnection;
use h2::Reason;
use http::{Request, Response};
use proxy_core::telemetry::metrics::{Direction, RequestLabels};
use proxy_core::telemetry::record::Record;
use proxy_core::telemetry::recorder::Recorder;
use proxy_core::util::net::Dialer;
use proxy_rules::snapshot::HostSource;
use proxy_wire::http::{
    Body, BoxedRequest, Failure, Handler, HttpClient, ResponseGuard, ResponseStyle, request_host,
    strip_hop_by_hop, strip_identity_headers, strip_response_hop_by_hop,
};
use std::sync::Arc;
use tokio::time::Instant;

impl Handler for EgressConnection {
    fn shutdown_grace(&self) -> Option<std::time::Duration> {
        self.outbound.shared.drain.idle_grace()
    }

    async fn handle(&self, mut request: BoxedRequest) -> Result<Response<Body>, Reason> {
        let started = Instant::now();
        strip_hop_by_hop(request.headers_mut());
        strip_identity_headers(request.headers_mut());
        let host = request_host(&request);
        let Some(listener) = self.listener_for(host.as_deref()) else {
            return Ok(self.send_unlisted(request, host).await);
        };
        let Some(binding) = self.binding(&listener).await else {
            let style = ResponseStyle::from_request(&request);
            let guard = ResponseGuard::new(self.record_request(&mut request, host));
            return Ok(guard.fail(Failure::NoDestination, style));
        };
        if let Some(dialled) = &self.client.dialled {
            request.extensions_mut().insert(**dialled);
        }
        let (router, destination) = (&self.outbound.router, &binding.listener.destination);
        Ok(router
            .route(destination, &self.client, *request, started)
            .await)
    }

    fn count_rejection(&self, failure: Failure) {
        let shared = &self.outbound.shared;
        shared.record_rejection(Direction::Outbound, "", failure.name());
    }
}

impl EgressConnection {
    fn listener_for(&self, host: Option<&str>) -> Option<Arc<str>> {
        let policy = self.outbound.egress_policy()?;
        policy.listener(self.destination.port(), HostSource::Authority, host?)
    }

    /// Sends a request to the connection's original destination, unless that is denied.
    async fn send_unlisted(
        &self,
        mut request: BoxedRequest,
        host: Option<Arc<str>>,
    ) -> Response<Body> {
        let style = ResponseStyle::from_request(&request);
        let mut recorder = self.record_request(&mut request, host);
        if let Err(failure) = self.authorize(&mut recorder.record) {
            return ResponseGuard::new(recorder).fail(failure, style);
        }
        let client = self.passthrough.get_or_init(|| {
            let (dialer, shared) = (Dialer::new(vec![self.destination]), &self.outbound.shared);
            let (limits, tasks) = (shared.limits, shared.tasks.clone());
            Arc::new(HttpClient::new(
                dialer,
                EGRESS_CONNECT_TIMEOUT,
                limits,
                tasks,
            ))
        });
        recorder.record.attempts = 1;
        let traffic = &self.outbound.shared.traffic;
        request.body_mut().track(&mut recorder.record, traffic);
        match client.exchange(request, || Ok(())).await {
            Ok(mut response) => {
                strip_response_hop_by_hop(&mut response);
                ResponseGuard::new(recorder).attach(response)
            }
            Err(error) => ResponseGuard::new(recorder).fail(error.failure(), style),
        }
    }

    /// Starts recording a request that the router does not see. Its host is not a metric label,
    /// because the application can vary it.
    fn record_request(&self, request: &mut Request<Body>, host: Option<Arc<str>>) -> Box<Recorder> {
        let shared = &self.outbound.shared;
        let kind = ResponseStyle::from_request(request).record_kind();
        let mut record = Record::new(Direction::Outbound, kind, "".into());
        self.describe(&mut record, host);
        let metrics = shared.metrics.requests(RequestLabels {
            direction: Direction::Outbound,
            service: String::new(),
            route: String::new(),
            backend: String::new(),
            peer: String::new(),
        });
        let mut recorder = Recorder::request(record, &metrics, &shared.traffic);
        shared.log_outbound(&mut recorder);
        if let Some(details) = recorder.inspect(request) {
            request.body_mut().set_counter(&details.received);
        }
        recorder
    }
}
