//! Who calls which Service, and which workloads serve it.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::traffic::{self, Figures, PartyView, Security};
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficRow};

use super::location::Location;

/// The traffic from one client to one server, as the client saw it.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) client: PartyView,
    /// Empty if none of the traffic used mTLS.
    pub(super) client_identity: String,
    /// The Service that the client called, if it is known.
    pub(super) service: Option<PartyView>,
    /// For requests that reached no server: the Service that they were routed to, or its only
    /// server.
    pub(super) server: PartyView,
    /// Whether several servers share the Service's traffic.
    pub(super) is_split: bool,
    /// Whether some of the requests reached no server.
    pub(super) has_unsent: bool,
    pub(super) security: Security,
    /// The `<namespace>/<name>` of the Services that the traffic used.
    pub(super) services: BTreeSet<String>,
    /// Likewise for routes.
    pub(super) routes: BTreeSet<String>,
    /// The policies that denied some of the traffic, after [`add_denying_policies`].
    pub(super) denying_policies: BTreeSet<String>,
    pub(super) figures: Figures,
}

/// Returns the request for [`calls`], without selectors.
pub(super) fn calls_request(window_seconds: u32) -> TrafficRequest {
    let mut request = traffic::edges_request(window_seconds, Granularity::Owner);
    request.set_perspective(Perspective::NativeClient);
    request
        .group_by
        .extend([Dimension::Service, Dimension::Route].map(i32::from));
    request
}

pub(super) fn calls(rows: &[TrafficRow]) -> Vec<Call> {
    let flows = || {
        rows.iter()
            .filter_map(|row| Some((row.flow.as_ref()?, row)))
    };
    let workloads = servers_by_service(flows().filter_map(|(flow, _)| {
        let backend =
            PartyView::service(&flow.backend).or_else(|| PartyView::service(&flow.service));
        let server = PartyView::of(flow.server.as_ref());
        backend.zip(Some(server).filter(|it| it.kind != PartyView::SERVICE))
    }));
    let mut all: Vec<Call> = flows()
        .map(|(flow, row)| Call::new(flow, row.into()))
        .collect();
    for call in &mut all {
        if let Some(only) = workloads.get(&call.server).filter(|it| it.len() == 1) {
            call.server = only.first().unwrap_or(&call.server).clone();
        }
    }
    let pairs = all
        .iter()
        .filter_map(|it| Some((it.service.clone()?, it.server.clone())));
    let servers = servers_by_service(pairs);
    for call in &mut all {
        let servers = call.service.as_ref().and_then(|it| servers.get(it));
        call.is_split = servers.is_some_and(|it| it.len() > 1);
    }
    merge(all, |it| {
        (it.client.clone(), it.service.clone(), it.server.clone())
    })
}

/// Returns the request for [`add_denying_policies`]. Only the proxy that denies knows the policy.
pub(super) fn denials_request(calls: TrafficRequest) -> TrafficRequest {
    let mut request = TrafficRequest {
        changes_seconds: 0,
        ..calls
    };
    request.set_perspective(Perspective::Server);
    request.group_by.push(Dimension::Authorization.into());
    request
}

/// Adds the policies in `rows` to the calls that they denied.
pub(super) fn add_denying_policies(calls: &mut [Call], rows: &[TrafficRow]) {
    let mut denied: Vec<&mut Call> = calls.iter_mut().filter(|it| it.has_denials()).collect();
    for flow in rows.iter().flat_map(|row| &row.flow) {
        let Some(policy) = traffic::denying_policy(flow) else {
            continue;
        };
        let denial = Call::new(flow, Figures::default());
        for call in denied.iter_mut().filter(|call| call.includes(&denial)) {
            call.denying_policies.insert(policy.to_owned());
        }
    }
}

fn servers_by_service(
    pairs: impl Iterator<Item = (PartyView, PartyView)>,
) -> BTreeMap<PartyView, BTreeSet<PartyView>> {
    let mut servers: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (service, server) in pairs {
        servers.entry(service).or_default().insert(server);
    }
    servers
}

/// Sums the calls that have the same key.
pub(super) fn merge<K: Ord>(
    calls: impl IntoIterator<Item = Call>,
    key: impl Fn(&Call) -> K,
) -> Vec<Call> {
    let mut merged: BTreeMap<K, Call> = BTreeMap::new();
    for call in calls {
        merged
            .entry(key(&call))
            .and_modify(|sum| sum.add(&call))
            .or_insert(call);
    }
    merged.into_values().collect()
}

impl Call {
    fn new(flow: &Flow, figures: Figures) -> Self {
        let (security, mut server) = (Security::of(flow), PartyView::of(flow.server.as_ref()));
        let route = flow.route.split('#').next().unwrap_or_default();
        // A gateway's request without a backend has no Service either.
        if server == PartyView::of(None) && !flow.error.is_empty() {
            let name = if route.is_empty() {
                "(no route)"
            } else {
                route
            };
            server = PartyView::new("Route", "", name);
        }
        let services =
            [&flow.service, &flow.backend].map(|it| it.split(':').next().unwrap_or_default());
        let set = |names: &[&str]| {
            let names = names.iter().filter(|name| !name.is_empty());
            names.map(ToString::to_string).collect()
        };
        let client = flow.client.as_ref();
        Self {
            client: PartyView::of(client),
            client_identity: client.map(|it| it.identity.clone()).unwrap_or_default(),
            service: PartyView::service(&flow.service).filter(|_| server.kind != PartyView::HOST),
            is_split: false,
            has_unsent: security == Security::None,
            server,
            security,
            services: set(&services),
            routes: set(&[route]),
            denying_policies: BTreeSet::new(),
            figures,
        }
    }

    fn add(&mut self, other: &Self) {
        let concern = |security: &Security| match security {
            Security::None => 0,
            Security::Mtls => 1,
            Security::UnmeshedServer => 2,
            Security::Plaintext => 3,
        };
        self.security = std::cmp::max_by_key(self.security, other.security, concern);
        if self.service != other.service {
            self.service = None;
        }
        self.has_unsent |= other.has_unsent;
        if self.client_identity.is_empty() {
            self.client_identity.clone_from(&other.client_identity);
        }
        self.services.extend(other.services.iter().cloned());
        self.routes.extend(other.routes.iter().cloned());
        self.figures.add(&other.figures);
    }

    /// Returns whether this call has the traffic of `part`, which its server may have reported.
    fn includes(&self, part: &Self) -> bool {
        // A server may know its client only by the identity.
        let has_identity =
            !part.client_identity.is_empty() && part.client_identity == self.client_identity;
        let is_unsent_to_service =
            part.has_unsent && part.service.is_some() && part.service == self.service;
        (has_identity || part.client == self.client)
            && (is_unsent_to_service || part.server == self.server)
    }

    pub(super) fn has_denials(&self) -> bool {
        self.figures.stats.total_denied() > 0
    }

    /// Returns the client, the server, and the Service if it is known.
    pub(super) fn parties(&self) -> impl Iterator<Item = &PartyView> {
        [&self.client, &self.server]
            .into_iter()
            .chain(&self.service)
    }

    /// Returns the party whose page has all of this traffic at the server's end.
    pub(super) fn target(&self) -> &PartyView {
        self.service
            .as_ref()
            .filter(|_| self.has_unsent && self.server.kind != PartyView::SERVICE)
            .unwrap_or(&self.server)
    }

    /// Returns the page that shows this traffic: the target's for this client, or else the
    /// client's.
    pub(super) fn page(&self, location: &Location) -> Option<Location> {
        location.page_between(&self.client, self.target())
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::party::Kind;
    use xds_api::maille::v1::{Party, TrafficStats};

    use super::*;

    /// Returns ten requests from `web` to the Service `api`.
    fn row(kind: Kind, server: &str, error: &str) -> TrafficRow {
        let party = |kind: Kind, name: &str| {
            let (namespace, name) = ("shop".to_owned(), name.to_owned());
            Some(Party {
                kind: kind.into(),
                namespace,
                name,
                ..Party::default()
            })
        };
        let flow = Flow {
            client: party(Kind::Workload, "web"),
            server: party(kind, server),
            mtls: kind == Kind::Workload,
            service: "shop/api:80".to_owned(),
            error: error.to_owned(),
            ..Flow::default()
        };
        let stats = Some(TrafficStats {
            requests: 10,
            ..TrafficStats::default()
        });
        TrafficRow {
            flow: Some(flow),
            stats,
            ..TrafficRow::default()
        }
    }

    #[test]
    fn a_backend_without_endpoints_does_not_taint_the_other() {
        let mut rows = [
            row(Kind::Workload, "v1", ""),
            row(Kind::Service, "old", "no_endpoint"),
        ];
        rows[1].flow.get_or_insert_default().backend = "shop/old:80".to_owned();
        let line = |it: &Call| {
            (
                it.target().to_string(),
                it.is_split,
                it.figures.errors.len(),
            )
        };
        let lines: Vec<_> = calls(&rows).iter().map(line).collect();
        assert_eq!(
            lines,
            [
                ("shop/svc/old".to_owned(), true, 1),
                ("shop/v1".to_owned(), true, 0)
            ]
        );
    }

    #[test]
    fn requests_that_reach_no_server_belong_to_their_service() {
        let check = |servers: &[&str], expected: &[&str]| {
            let mut rows = vec![row(Kind::Service, "api", "fault")];
            rows.extend(servers.iter().map(|name| row(Kind::Workload, name, "")));
            let line = |it: Call| {
                format!(
                    "{} {} {}",
                    it.server,
                    it.figures.stats.requests,
                    it.figures.error_summary()
                )
            };
            assert_eq!(
                calls(&rows).into_iter().map(line).collect::<Vec<_>>(),
                expected
            );
        };
        check(&[], &["shop/svc/api 10 fault (10)"]);
        check(&["v1"], &["shop/v1 20 fault (10)"]);
        check(
            &["v1", "v2"],
            &["shop/svc/api 10 fault (10)", "shop/v1 10 -", "shop/v2 10 -"],
        );
    }
}
