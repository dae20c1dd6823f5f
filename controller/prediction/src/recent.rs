//! The recent failures of a call, from the traffic statistics. They show what the configuration
//! cannot, such as an application that is down.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use http::request::Parts;
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficResponse, TrafficSelector, WhyStep};
use xds_api::traffic::{ID_PLACEHOLDER, MAX_SELECTORS, REST_PLACEHOLDER};

use crate::cause::parse_cluster;
use crate::client::{Client, selector};
use controller_model::{Kind, Mesh, Name};
use controller_review::undeclared_target_port;

/// The topic of the steps that say what happens to real requests.
pub(crate) const RECENT: &str = "recent";
/// With the delay of a report, a repaired failure is gone within two minutes.
const WINDOW_SECONDS: u32 = 60;
/// The age from which a request without a response is worth naming.
const STALLED_MILLIS: u64 = 5_000;
/// The errors that are named, most frequent first.
const MAX_ERRORS: usize = 3;
/// The errors that strike every path. Any other error of one path says nothing about another.
const OUTAGE_ERRORS: [&str; 6] = [
    "connect",
    "no_destination",
    "no_endpoint",
    "plaintext",
    "refused",
    "tls",
];
/// The errors of a port on which no application listens.
const CLOSED_PORT_ERRORS: [&str; 2] = ["connect", "refused"];

/// The flows to which a request would belong.
#[derive(Clone, Debug)]
pub struct Call {
    /// The client or the gateway. `None` for a gateway that the user may not view.
    from: Option<TrafficSelector>,
    destination: CallDestination,
    /// The method and the path. `None` for an opaque connection.
    request: Option<(String, String)>,
    /// Further Service ports under which the flows may be counted.
    backends: Vec<String>,
    /// Describes a backend's `targetPort` that would explain a closed port.
    undeclared_port: Option<String>,
}

/// The attribute by which the statistics count a call.
#[derive(Clone, Debug)]
pub(crate) enum CallDestination {
    /// A Service port, `<namespace>/<name>:<port>`.
    Service(String),
    /// A pod that is called by its address, or a server outside the mesh.
    Server(TrafficSelector),
    /// A gateway's rule, `<namespace>/<route>#<rule>`, and the Services of its backends.
    Rule(String, Vec<Name>),
    /// The traffic that a gateway ends before it has selected a rule.
    Unrouted,
}

/// The counts of some flows.
#[derive(Default)]
struct Totals<'a> {
    count: u64,
    errors: BTreeMap<&'a str, u64>,
}

impl Call {
    /// Returns the call of a client, unless the statistics cannot tell it from others.
    pub(crate) fn of_client(
        mesh: &Mesh,
        client: &Client,
        destination: CallDestination,
        head: Option<&Parts>,
    ) -> Option<Self> {
        Some(Self::new(Some(client.selector(mesh)?), destination, head))
    }

    /// Returns the call of any client through a gateway. The flows of a hidden gateway can be
    /// selected only by their backends.
    pub(crate) fn at_gateway(
        visible: Option<&Client>,
        destination: CallDestination,
        head: Option<&Parts>,
    ) -> Option<Self> {
        let from = visible.and_then(Client::account);
        let has_backends = matches!(&destination, CallDestination::Rule(_, it) if !it.is_empty());
        (from.is_some() || has_backends).then(|| Self::new(from, destination, head))
    }

    fn new(
        from: Option<TrafficSelector>,
        destination: CallDestination,
        head: Option<&Parts>,
    ) -> Self {
        Self {
            from,
            destination,
            request: head.map(|it| (it.method.to_string(), it.uri.path().to_owned())),
            backends: Vec::new(),
            undeclared_port: None,
        }
    }

    /// Adds the backends that the call is routed to. Only the servers count the flows of an Envoy
    /// or a gRPC client, and they do not know which Service it dialled.
    pub(crate) fn add_backends(&mut self, backends: &[&str]) {
        let named = backends.iter().filter(|it| !it.is_empty());
        self.backends.extend(named.map(|it| (*it).to_owned()));
    }

    /// Records a backend whose pods do not declare its `targetPort`. It may still work.
    pub(crate) fn suspect_target_port(&mut self, mesh: &Mesh, backends: &[&str]) {
        let mut ports = backends.iter().filter_map(|it| parse_cluster(it));
        let found = ports.find_map(|(service, port)| undeclared_target_port(mesh, &service, port));
        self.undeclared_port = found.map(|it| it.to_string());
    }

    /// Builds the query for the flows that [`Self::recent_failures`] needs.
    pub fn traffic_request(&self) -> TrafficRequest {
        let dimensions = [
            Dimension::Service,
            Dimension::Route,
            Dimension::Operation,
            Dimension::Error,
        ];
        let mut request = TrafficRequest {
            window_seconds: WINDOW_SECONDS,
            from: self.from.clone(),
            perspective: Perspective::NativeClient.into(),
            group_by: dimensions.map(Into::into).into(),
            ..TrafficRequest::default()
        };
        match &self.destination {
            CallDestination::Server(server) => request.to = Some(server.clone()),
            CallDestination::Rule(_, backends) if self.from.is_none() => {
                let service = |it: &Name| selector(&it.namespace, Kind::Service.name(), &it.name);
                request.any_of = backends.iter().take(MAX_SELECTORS).map(service).collect();
            }
            _ => {}
        }
        request
    }

    /// Returns a step that counts the call's failures and denials, if it had any. Without traffic
    /// of this method and path, the other calls show whether the server is down.
    pub fn recent_failures(&self, traffic: &TrafficResponse) -> Option<WhyStep> {
        let (mut same, mut others) = (Totals::default(), Totals::default());
        let mut waiting: u64 = 0;
        let mut longest_millis = 0;
        for row in &traffic.rows {
            let Some((flow, stats)) = row.flow.as_ref().zip(row.stats.as_ref()) else {
                continue;
            };
            let is_to_destination = match &self.destination {
                CallDestination::Service(service) => {
                    flow.service == *service || self.backends.contains(&flow.service)
                }
                CallDestination::Server(_) => true,
                CallDestination::Rule(rule, _) => flow.route == *rule,
                CallDestination::Unrouted => flow.route.is_empty(),
            };
            if !is_to_destination {
                continue;
            }
            waiting = waiting.saturating_add(stats.in_flight);
            longest_millis = longest_millis.max(stats.oldest_in_flight_millis);
            let count = stats.requests.saturating_add(stats.connections);
            let failed = stats.failed.saturating_add(stats.connections_failed);
            let denied = stats.denied.saturating_add(stats.connections_denied);
            let errors = failed.saturating_add(denied);
            if self.has_operation(flow) {
                same.add(count, &flow.error, errors);
            } else if OUTAGE_ERRORS.contains(&flow.error.as_str()) {
                others.add(count, &flow.error, errors);
            } else {
                others.add(count, &flow.error, 0);
            }
        }
        let (totals, subject) = match (same.count, &self.request) {
            (0, _) if traffic.has_hidden_paths => (others, "calls of any path"),
            (0, _) => (others, "other calls"),
            (_, Some(_)) => (same, "such requests"),
            (_, None) => (same, "such connections"),
        };
        let mut errors = Vec::from_iter(totals.errors);
        errors.sort_by_key(|(_, count)| Reverse(*count));
        let place = match &self.destination {
            CallDestination::Service(service) => format!("to {service}"),
            CallDestination::Server(server) => format!("to {}", server.name),
            CallDestination::Rule(..) => "through this rule".to_owned(),
            CallDestination::Unrouted => "without a route".to_owned(),
        };
        let counts = errors.iter().map(|(_, count)| *count);
        let Some(failed) = counts.reduce(u64::saturating_add) else {
            // Without a timeout, the calls to a hung application never fail.
            let seconds = longest_millis / 1_000;
            return (longest_millis >= STALLED_MILLIS).then(|| WhyStep {
                topic: RECENT.to_owned(),
                text: format!("{waiting} calls {place} wait for a response, for up to {seconds} s"),
                ..WhyStep::default()
            });
        };
        let named = errors.iter().take(MAX_ERRORS);
        let named = Vec::from_iter(named.map(|(error, count)| format!("{count} with `{error}`")));
        let mut text = format!(
            "{failed} of {} {subject} {place} failed in the last minute: {}",
            totals.count,
            named.join(", ")
        );
        if let Some(cause) = &self.undeclared_port
            && errors.iter().any(|(it, _)| CLOSED_PORT_ERRORS.contains(it))
        {
            text += &format!(", probably because {cause}");
        }
        Some(WhyStep {
            topic: RECENT.to_owned(),
            text,
            ..WhyStep::default()
        })
    }

    fn has_operation(&self, flow: &Flow) -> bool {
        let Some((method, path)) = &self.request else {
            return flow.protocol() == Protocol::Tcp;
        };
        if flow.protocol() == Protocol::Grpc {
            return flow.operation == *path;
        }
        let operation = flow.operation.split_once(' ');
        operation.is_some_and(|(name, template)| name == method && fits_template(template, path))
    }
}

impl<'a> Totals<'a> {
    fn add(&mut self, count: u64, error: &'a str, failed: u64) {
        self.count = self.count.saturating_add(count);
        if failed > 0 {
            let total = self.errors.entry(error).or_default();
            *total = total.saturating_add(failed);
        }
    }
}

/// Returns whether the statistics may count a path under a template such as `/users/{id}`.
fn fits_template(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    for expected in template.split('/') {
        let Some(segment) = segments.next() else {
            return false;
        };
        if expected == REST_PLACEHOLDER {
            return true;
        }
        let may_be_id = segment.contains(|it: char| it.is_ascii_digit() || it == '@');
        if expected != segment && !(expected == ID_PLACEHOLDER && may_be_id) {
            return false;
        }
    }
    segments.next().is_none()
}
