//! The recent failures of a call, from the traffic statistics. They show what the configuration
//! cannot, such as an application that is down.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use http::request::Parts;
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficResponse, TrafficSelector, WhyStep};
use xds_api::traffic::{ID_PLACEHOLDER, MAX_SELECTORS, REST_PLACEHOLDER};

use crate::client::Client;
use controller_model::{Mesh, Name};

/// Covers the time from a failure to the question, and soon forgets a failure that is repaired.
const WINDOW_MINUTES: u32 = 5;
/// The errors that are named, most frequent first.
const MAX_ERRORS: usize = 3;
/// The errors of a server that is down. Any other error of one path says nothing about another.
const OUTAGE_ERRORS: [&str; 4] = ["connect", "no_endpoint", "refused", "tls"];

/// The flows to which a request would belong.
#[derive(Clone, Debug)]
pub struct Call {
    destination: Destination,
    /// The method and the path. `None` for an opaque connection.
    request: Option<(String, String)>,
    /// Further Service ports under which the flows may be counted.
    backends: Vec<String>,
}

#[derive(Clone, Debug)]
enum Destination {
    /// A Service port, `<namespace>/<name>:<port>`, that a workload or an owner's pods call.
    Service(String, TrafficSelector),
    /// A gateway's rule, `<namespace>/<route>#<rule>`, and the Services of its backends.
    Route(String, Vec<Name>),
}

/// The counts of some flows.
#[derive(Default)]
struct Totals<'a> {
    count: u64,
    errors: BTreeMap<&'a str, u64>,
}

impl Call {
    /// Returns the call of a client to a Service port, unless the client does not run.
    pub(crate) fn to_service(
        mesh: &Mesh,
        client: &Client,
        service: String,
        head: Option<&Parts>,
    ) -> Option<Self> {
        let workload = client.workload.as_ref()?;
        let (kind, name) = match mesh.instance(workload).and_then(|it| it.owner.as_ref()) {
            Some(owner) => (owner.kind.clone(), owner.name.clone()),
            None => ("Workload".to_owned(), workload.name.clone()),
        };
        let from = TrafficSelector {
            namespace: workload.namespace.clone(),
            kind,
            name,
        };
        Some(Self::new(Destination::Service(service, from), head))
    }

    /// Returns the call of any client through a gateway's rule, unless it has no backend.
    pub(crate) fn to_route(rule: &str, backends: Vec<Name>, head: Option<&Parts>) -> Option<Self> {
        if backends.is_empty() {
            return None;
        }
        Some(Self::new(
            Destination::Route(rule.to_owned(), backends),
            head,
        ))
    }

    fn new(destination: Destination, head: Option<&Parts>) -> Self {
        Self {
            destination,
            request: head.map(|it| (it.method.to_string(), it.uri.path().to_owned())),
            backends: Vec::new(),
        }
    }

    /// Adds the backends that the call is routed to. Only the servers count the flows of an Envoy
    /// or a gRPC client, and they do not know which Service it dialled.
    pub(crate) fn add_backends(&mut self, backends: impl Iterator<Item = String>) {
        self.backends.extend(backends.filter(|it| !it.is_empty()));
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
            window_seconds: WINDOW_MINUTES * 60,
            perspective: Perspective::NativeClient.into(),
            group_by: dimensions.map(Into::into).into(),
            ..TrafficRequest::default()
        };
        match &self.destination {
            Destination::Service(_, from) => request.from = Some(from.clone()),
            Destination::Route(_, backends) => {
                for backend in backends.iter().take(MAX_SELECTORS) {
                    request.any_of.push(TrafficSelector {
                        namespace: backend.namespace.clone(),
                        kind: "Service".to_owned(),
                        name: backend.name.clone(),
                    });
                }
            }
        }
        request
    }

    /// Returns a step that counts the call's failures and denials, if it had any. Without traffic
    /// of this method and path, the other calls show whether the server is down.
    pub fn recent_failures(&self, traffic: &TrafficResponse) -> Option<WhyStep> {
        let (mut same, mut others) = (Totals::default(), Totals::default());
        for row in &traffic.rows {
            let Some((flow, stats)) = row.flow.as_ref().zip(row.stats.as_ref()) else {
                continue;
            };
            let is_to_destination = match &self.destination {
                Destination::Service(service, _) => {
                    flow.service == *service || self.backends.contains(&flow.service)
                }
                Destination::Route(rule, _) => flow.route == *rule,
            };
            if !is_to_destination {
                continue;
            }
            let count = stats.requests.saturating_add(stats.connections);
            let failed = stats.failed.saturating_add(stats.connections_failed);
            let denied = stats.denied.saturating_add(stats.connections_denied);
            if self.has_operation(flow) {
                same.add(count, &flow.error, failed.saturating_add(denied));
            } else if OUTAGE_ERRORS.contains(&flow.error.as_str()) {
                others.add(count, &flow.error, failed);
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
        let failed = errors
            .iter()
            .map(|(_, count)| *count)
            .reduce(u64::saturating_add)?;
        let named = errors.iter().take(MAX_ERRORS);
        let named = Vec::from_iter(named.map(|(error, count)| format!("{count} with `{error}`")));
        let place = match &self.destination {
            Destination::Service(service, _) => format!("to {service}"),
            Destination::Route(..) => "through this rule".to_owned(),
        };
        let text = format!(
            "{failed} of {} {subject} {place} failed in the last {WINDOW_MINUTES} min: {}",
            totals.count,
            named.join(", ")
        );
        Some(WhyStep {
            topic: "recent".to_owned(),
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
