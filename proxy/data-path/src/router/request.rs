//! Routes one HTTP request: selects its route and backend, and runs the filters around the action.

use super::attempt::{Attempt, ReplayableRequest};
use super::destination::{BoundRoute, Destination};
use super::retry::RequestSender;
use super::verdict::OpenResponse;
use super::{ClientInfo, Router, session};
use crate::balance::{CircuitPermit, Verdict};
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use proxy_core::telemetry::record::{Record, RecordKind};
use proxy_core::telemetry::recorder::Recorder;
use proxy_rules::filter::FilterContext;
use proxy_rules::redirect::{ListenerOrigin, redirect};
use proxy_rules::snapshot::{DirectResponse, Route, RouteAction};
use proxy_wire::http::{
    Body, Failure, ResponseGuard, ResponseStyle, Upgrade, filter_response, reported_by_server,
    request_host, strip_response_hop_by_hop,
};
use tokio::time::Instant;

/// The result of routing, before any IO.
enum Decision<'a> {
    Forward(Forwarding<'a>),
    /// A filter or the route's action has generated the response.
    Respond(Response<Body>),
}

/// A request that has passed its filters and the circuit breaker.
struct Forwarding<'a> {
    route: &'a Route,
    bound: &'a BoundRoute,
    context: FilterContext<'a>,
    sender: RequestSender<'a>,
    permit: CircuitPermit,
    /// The head for the mirrors, if there are any.
    mirrored: Option<Box<Parts>>,
    /// Whether a session's cookie is only for HTTPS.
    is_cookie_secure: bool,
}

/// A request whose record has started and whose route has been selected.
#[derive(Debug)]
pub(crate) struct RecordedRequest {
    /// The head.
    pub head: Parts,
    /// The body.
    pub body: Body,
    /// The format of a local response.
    pub style: ResponseStyle,
    /// The record so far.
    pub recorder: Box<Recorder>,
    /// The result of [`Destination::select`].
    pub route: Option<usize>,
}

impl Router {
    /// Routes a request, and records it. The route's timeout counts from `started`.
    pub(crate) fn route(
        &self,
        destination: &Destination,
        client: &ClientInfo,
        mut request: Request<Body>,
        started: Instant,
    ) -> impl Future<Output = Response<Body>> {
        let style = ResponseStyle::from_request(&request);
        let mut record = Record::new(
            self.direction,
            style.record_kind(),
            destination.name.clone(),
        );
        (record.client, record.started) = (client.party.clone(), started);
        record.is_internal = destination.is_internal;
        if destination.is_external {
            record.host = request_host(&request);
        }
        let mut recorder = Recorder::request(record, &destination.unrouted, &self.shared.traffic);
        if let Some(config) = &destination.access_log
            && !destination.is_internal
        {
            recorder.log_to(&self.shared.access_log, config);
        }
        if let Some(details) = recorder.inspect(&request) {
            request.body_mut().set_counter(&details.received);
        }
        let (mut head, body) = request.into_parts();
        self.start_trace(destination, &mut head, &mut recorder.record);
        let request = RecordedRequest {
            route: destination.select(head.uri.path(), &head),
            head,
            body,
            style,
            recorder,
        };
        self.route_recorded(destination, client, request)
    }

    /// Records a request that cannot be routed, and returns its error response.
    pub(crate) fn fail(
        &self,
        destination: &Destination,
        request: &Request<Body>,
        failure: Failure,
    ) -> Response<Body> {
        let style = ResponseStyle::from_request(request);
        let record = Record::new(
            self.direction,
            style.record_kind(),
            destination.name.clone(),
        );
        let mut recorder = Recorder::request(record, &destination.unrouted, &self.shared.traffic);
        if !destination.is_internal {
            self.shared.log_outbound(&mut recorder);
        }
        recorder.inspect(request);
        ResponseGuard::new(recorder).fail(failure, style)
    }

    /// Applies the selected route to a request.
    pub(crate) async fn route_recorded(
        &self,
        destination: &Destination,
        client: &ClientInfo,
        request: RecordedRequest,
    ) -> Response<Body> {
        let RecordedRequest {
            mut head,
            body,
            style,
            mut recorder,
            route,
        } = request;
        let forwarding = match self.decide(destination, route, client, &mut head, &mut recorder) {
            Ok(Decision::Forward(forwarding)) => forwarding,
            Ok(Decision::Respond(response)) => {
                // A redirect or a preflight response has no gRPC status to count.
                recorder.record.kind = RecordKind::Http;
                return ResponseGuard::new(recorder).attach(style.apply(response));
            }
            Err(failure) => return ResponseGuard::new(recorder).fail(failure, style),
        };
        body.charge_stalls(&mut head.extensions, &forwarding.sender.backend.stalls);
        let body = match &forwarding.mirrored {
            Some(head) => {
                let mirrors = forwarding.bound.selected_mirrors(&forwarding.context);
                mirrors.fold(body, |body, mirror| {
                    self.mirror(mirror, destination, client, head, body)
                })
            }
            None => body,
        };
        let upgrade = head.extensions.get::<Upgrade>().cloned();
        let request = ReplayableRequest::new(head, body);
        match forwarding.sender.send(&request, &mut recorder.record).await {
            Ok((response, attempt)) => forwarding.finish(response, attempt, upgrade, recorder),
            Err(failure) => ResponseGuard::new(recorder).fail(failure, style),
        }
    }

    /// Selects the backend, and runs the request steps of the route's filters and its own.
    fn decide<'a>(
        &'a self,
        destination: &'a Destination,
        route: Option<usize>,
        client: &ClientInfo,
        head: &mut Parts,
        recorder: &mut Recorder,
    ) -> Result<Decision<'a>, Failure> {
        let route = route.and_then(|index| destination.route(index));
        let (route, bound) = route.ok_or(Failure::NoRoute)?;
        recorder.record.route = Some(route.name.clone());
        let (backend, session) =
            session::resume(&route.action, &bound.backends, &head.headers).unzip();
        let backend = backend.or_else(|| bound.backends.choose(head.extensions.get()));
        let cluster = backend.and_then(|backend| backend.cluster.as_deref());
        // Session affinity uses the headers that the client sent, not those that filters set.
        let key = cluster.map_or(0, |cluster| cluster.hash_key(client.hash, head));
        let mut context = FilterContext::routed(&route.matches.path);
        let filtered = route.filters.on_request(head, &mut context);
        let mut response = match (filtered, &route.action) {
            (Err(stop), _) => filter_response(stop)?,
            (Ok(()), RouteAction::Redirect(to)) => {
                redirect(head, &route.matches.path, to, destination.origin).map(|()| Body::empty())
            }
            (Ok(()), RouteAction::Respond(direct)) => direct_response(direct)?,
            (Ok(()), RouteAction::Forward(forward)) => {
                let backend = backend.ok_or(Failure::NoBackend)?;
                recorder.set_backend(&backend.name, &backend.requests);
                let cluster = cluster.ok_or(Failure::NoBackend)?;
                if !backend.stalls.has_room() {
                    backend.load.record_drop();
                    return Err(Failure::OutOfCapacity);
                }
                let permit = cluster.try_request().map_err(|_| {
                    backend.load.record_drop();
                    Failure::Overloaded
                })?;
                let filtered = forward.filters.on_request(head, &mut context);
                // Before the backend's filters, because those may add its credentials.
                let mirrored = (!context.mirrors.is_empty()).then(|| Box::new(head.clone()));
                if let Err(stop) =
                    filtered.and_then(|()| backend.filters.on_request(head, &mut context))
                {
                    filter_response(stop)?
                } else {
                    let deadline = forward
                        .timeout
                        .map(|timeout| recorder.record.started + timeout);
                    let sender = RequestSender {
                        router: self,
                        destination,
                        forward,
                        backend,
                        cluster,
                        key,
                        session,
                        deadline,
                    };
                    let is_cookie_secure = forward.session.is_some()
                        && ListenerOrigin::of(head, destination.origin)
                            .is_some_and(ListenerOrigin::is_https);
                    return Ok(Decision::Forward(Forwarding {
                        route,
                        bound,
                        context,
                        sender,
                        permit,
                        mirrored,
                        is_cookie_secure,
                    }));
                }
            }
        };
        route.filters.on_response(response.headers_mut(), &context);
        Ok(Decision::Respond(response))
    }
}

impl Forwarding<'_> {
    /// Runs the response steps of the filters, and ties the request's resources to the body.
    fn finish(
        self,
        response: Response<Body>,
        attempt: Attempt,
        upgrade: Option<Upgrade>,
        mut recorder: Box<Recorder>,
    ) -> Response<Body> {
        let RequestSender {
            forward,
            backend,
            deadline,
            ..
        } = self.sender;
        let (mut head, body) = response.into_parts();
        body.charge_stalls(&mut head.extensions, &backend.stalls);
        let mut response = Response::from_parts(head, body);
        // The timeout covers only the handshake of an upgrade such as WebSocket.
        let is_upgraded = upgrade.is_some_and(|upgrade| upgrade.is_accepted_by(response.status()));
        if is_upgraded {
            // A reset is an ordinary end of such a connection.
            attempt.lease.record(Verdict::NoEvidence, Instant::now());
        }
        recorder.record.server_reason = reported_by_server(response.headers());
        strip_response_hop_by_hop(&mut response);
        for filters in [&backend.filters, &forward.filters, &self.route.filters] {
            filters.on_response(response.headers_mut(), &self.context);
        }
        let (endpoint, headers) = (&attempt.lease.state, response.headers_mut());
        session::establish(&self.sender, endpoint, self.is_cookie_secure, headers);
        recorder.set_load(attempt.load);
        let of_attempt = attempt
            .deadline
            .filter(|_| forward.retry.timeout_covers_body);
        let deadline = deadline.into_iter().chain(of_attempt).min();
        ResponseGuard::new(recorder)
            .with_deadline(deadline.filter(|_| !is_upgraded))
            .with_resources(OpenResponse {
                lease: attempt.lease,
                _permit: self.permit,
            })
            .attach(response)
    }
}

fn direct_response(direct: &DirectResponse) -> Result<Response<Body>, Failure> {
    // This is how the controller configures a rule that cannot be used.
    if direct.status.is_server_error() {
        return Err(Failure::InvalidRoute(direct.status));
    }
    let mut response = Response::new(Body::full(direct.body.clone()));
    if !direct.body.is_empty() {
        let length = HeaderValue::from(direct.body.len());
        response.headers_mut().insert(CONTENT_LENGTH, length);
    }
    *response.status_mut() = direct.status;
    Ok(response)
}
