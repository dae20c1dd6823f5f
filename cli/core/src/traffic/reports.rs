//! The tables that a command and a page of the dashboard have in common: edges, routes and
//! authorization decisions.

use std::collections::BTreeMap;

use serde::Serialize;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{Flow, Mesh, Party, TrafficRequest, TrafficRow};

use super::errors::is_denial;
use super::figures::{Figures, group};
use super::party::{PartyView, is_meshed};

/// The reasons for which a proxy rejects a request before it knows the method and the path.
const REJECTION_REASONS: [&str; 5] = [
    "bad_request",
    "headers_too_large",
    "misdirected",
    "not_http",
    "uri_too_long",
];
/// The other reasons for which a request reaches no server.
const UNSENT_REASONS: [&str; 8] = [
    "auth_unavailable",
    "fault",
    "invalid_route",
    "no_backend",
    "no_destination",
    "no_endpoint",
    "no_route",
    "overloaded",
];

/// The traffic from one client to one server.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct EdgeRow {
    pub client: PartyView,
    pub server: PartyView,
    pub security: Security,
    /// Empty for plaintext, and for a hidden party.
    pub client_identity: String,
    pub server_identity: String,
    #[serde(flatten)]
    pub figures: Figures,
}

/// How an edge is protected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Security {
    Mtls,
    /// The server is meshed and the client is not. Strict mTLS rejects this.
    Plaintext,
    /// The server has no sidecar, so the mesh adds no encryption.
    UnmeshedServer,
    /// The traffic reached no server.
    None,
}

impl Security {
    pub fn of(flow: &Flow) -> Self {
        match PartyView::of(flow.server.as_ref()).kind.as_str() {
            _ if flow.mtls => Self::Mtls,
            _ if is_meshed(flow.server.as_ref()) => Self::Plaintext,
            PartyView::SERVICE => Self::None,
            // A gateway denies a request before it selects a backend.
            "Other" if is_denial(&flow.error) => Self::None,
            _ if UNSENT_REASONS
                .iter()
                .chain(&REJECTION_REASONS)
                .any(|it| *it == flow.error) =>
            {
                Self::None
            }
            _ => Self::UnmeshedServer,
        }
    }

    /// Returns whether the traffic reached a server without mTLS.
    pub fn is_plaintext(self) -> bool {
        matches!(self, Self::Plaintext | Self::UnmeshedServer)
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Mtls => "mTLS",
            Self::Plaintext => "plaintext",
            Self::UnmeshedServer => "unmeshed-server",
            Self::None => "-",
        }
    }
}

/// Returns the request for [`edges`], without selectors.
pub fn edges_request(window_seconds: u32, granularity: Granularity) -> TrafficRequest {
    TrafficRequest {
        window_seconds,
        perspective: Perspective::Server.into(),
        clients: granularity.into(),
        servers: granularity.into(),
        group_by: vec![Dimension::Security.into(), Dimension::Error.into()],
        ..TrafficRequest::default()
    }
}

pub fn edges(rows: &[TrafficRow]) -> Vec<EdgeRow> {
    let identity = |party: &Option<Party>| party.as_ref().map(|it| it.identity.clone());
    let groups = group(rows, |flow| {
        let ends = [&flow.client, &flow.server];
        let identities = ends.map(|end| identity(end).unwrap_or_default());
        Some((
            ends.map(|end| PartyView::of(end.as_ref())),
            Security::of(flow),
            identities,
        ))
    });
    let edges = groups.into_iter().map(|(key, figures)| {
        let ([client, server], security, [client_identity, server_identity]) = key;
        EdgeRow {
            client,
            server,
            security,
            client_identity,
            server_identity,
            figures,
        }
    });
    edges.collect()
}

/// Sums the requests in rows that are grouped by error. Skips the rows without a key.
pub fn route_traffic<K: Ord>(
    rows: &[TrafficRow],
    key: impl Fn(&Flow) -> Option<K>,
) -> BTreeMap<K, Figures> {
    let mut routes: BTreeMap<K, Figures> = BTreeMap::new();
    for ((key, error), figures) in group(rows, |flow| Some((key(flow)?, &*flow.error))) {
        // The denials and statuses of an Envoy client come without their requests.
        let is_supplement = figures.stats.denied > 0 || figures.stats.statuses.is_some();
        if figures.has_http() || is_supplement || REJECTION_REASONS.contains(&error) {
            routes.entry(key).or_default().add(&figures);
        }
    }
    routes
}

/// The traffic of one client to one port that one policy decided on.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DecisionRow {
    pub server: PartyView,
    pub port: u32,
    pub decision: Decision,
    pub client: PartyView,
    /// Empty for plaintext.
    pub client_identity: String,
    /// `<namespace>/<policy>`, or the reason in parentheses if no policy decided.
    pub policy: String,
    #[serde(flatten)]
    pub figures: Figures,
}

/// An authorization decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Decision {
    Denied,
    /// Allowed, but a policy in audit mode would have denied it.
    Audited,
    Allowed,
}

impl Decision {
    pub fn label(self) -> &'static str {
        match self {
            Self::Denied => "denied",
            Self::Audited => "audited",
            Self::Allowed => "allowed",
        }
    }
}

/// Returns the request for [`decisions`], without selectors.
pub fn decisions_request(window_seconds: u32) -> TrafficRequest {
    let dimensions = [
        Dimension::Security,
        Dimension::Authorization,
        Dimension::Error,
    ];
    TrafficRequest {
        group_by: dimensions.map(i32::from).to_vec(),
        ..edges_request(window_seconds, Granularity::Owner)
    }
}

/// Lists the decisions of native sidecars. Other servers do not report theirs.
pub fn decisions(rows: &[TrafficRow]) -> Vec<DecisionRow> {
    let groups = group(rows, |flow| {
        flow.server
            .as_ref()
            .filter(|server| server.mesh() == Mesh::Native)?;
        let (decision, policy) = decide(flow)?;
        let [client, server] = [&flow.client, &flow.server].map(|end| PartyView::of(end.as_ref()));
        let identity = flow.client.as_ref().map_or("", |client| &client.identity);
        Some((server, flow.port, decision, client, identity, policy))
    });
    let rows = groups.into_iter();
    rows.map(
        |((server, port, decision, client, identity, policy), figures)| DecisionRow {
            server,
            port,
            decision,
            client,
            client_identity: identity.to_owned(),
            policy: policy.to_owned(),
            figures,
        },
    )
    .collect()
}

/// Returns the policy that denied a flow, as in [`DecisionRow::policy`].
pub fn denying_policy(flow: &Flow) -> Option<&str> {
    let (decision, policy) = decide(flow)?;
    (decision == Decision::Denied && !policy.is_empty()).then_some(policy)
}

/// Returns the decision and its policy, or `None` if the traffic may not have been authorized.
fn decide(flow: &Flow) -> Option<(Decision, &str)> {
    Some(match (flow.error.as_str(), flow.policy.as_str()) {
        ("plaintext", _) => (Decision::Denied, "(strict mTLS)"),
        ("denied", "") => (Decision::Denied, "(no rule allows it)"),
        ("denied" | "unauthenticated" | "rate_limited", policy) => (Decision::Denied, policy),
        _ if !flow.audit.is_empty() => (Decision::Audited, &flow.audit),
        ("connect" | "tls" | "bad_request" | "not_http", "") => return None,
        (_, "") => (Decision::Allowed, "(default)"),
        (_, policy) => (Decision::Allowed, policy),
    })
}
