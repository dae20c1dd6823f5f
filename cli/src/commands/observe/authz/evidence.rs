//! Decides what one row of traffic proves that a client needs. No IO.

use cli_core::traffic::{PartyView, is_meshed};
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::{Flow, Mesh, TrafficStats};
use xds_api::traffic::{ERROR_REASONS, WINDOW_SECONDS};

use super::operations;
use crate::args::traffic::AuthzSuggest;

/// The failures of traffic that the server's policies may have allowed. With the others, the server
/// was not reached, or the traffic was malformed.
const FAILURES_AFTER_AUTHORIZATION: [&str; 6] = [
    "bad_response",
    "body_too_large",
    "cancelled",
    "rate_limited",
    "reset",
    "timeout",
];
/// The gRPC and HTTP statuses with which Envoy and gRPC servers deny a request.
const DENIAL_STATUSES: [u32; 4] = [7, 16, 401, 403];

/// The result for one row.
#[derive(Debug)]
pub(super) enum Evidence<'a> {
    /// The traffic was denied, or did not reach a meshed server.
    Irrelevant,
    /// No rule can admit the traffic without admitting more. Has the warning.
    Omitted(String),
    /// A client needs an operation. Plaintext has the empty identity, and the whole port the empty
    /// operation.
    Call {
        identity: &'a str,
        operation: &'a str,
    },
    /// A client has sent requests whose paths are too old to be known.
    OldRequests { identity: &'a str },
}

pub(super) fn evaluate<'a>(
    args: &AuthzSuggest,
    flow: &'a Flow,
    stats: &TrafficStats,
) -> Evidence<'a> {
    let (Some(client), Some(server)) = (&flow.client, &flow.server) else {
        return Evidence::Irrelevant;
    };
    let is_in_mesh = !server.namespace.is_empty() && (flow.mtls || is_meshed(Some(server)));
    if !is_in_mesh || stats.total_denied() > 0 || has_failed_early(&flow.error) {
        return Evidence::Irrelevant;
    }
    let (from, to) = (PartyView::of(Some(client)), PartyView::of(Some(server)));
    let omit = |subject: &str, reason: &str| {
        Evidence::Omitted(format!(
            "{subject} from {from} to {to} is not admitted{reason}"
        ))
    };
    // Only the server's own report shows its decisions, and a path after any rewrite.
    let is_native = server.mesh() == Mesh::Native;
    let is_opaque = flow.protocol() == Protocol::Tcp;
    let has_paths = !args.ports_only && is_native && !is_opaque;
    if flow.mtls && client.identity.is_empty() {
        omit("traffic", ": its identity is not visible")
    } else if !flow.mtls && !args.allow_plaintext {
        let remedy = "; give the client a sidecar, or pass --allow-plaintext";
        omit("plaintext traffic", remedy)
    } else if !is_native && has_only_denials(stats) {
        omit("traffic that got only denials", "")
    } else if is_opaque && stats.client_bytes == 0 && stats.server_bytes == 0 {
        let reason = ": it may only have checked the port";
        omit("a connection without data", reason)
    } else if has_paths && flow.operation.is_empty() && !WINDOW_SECONDS.contains(&args.time_window)
    {
        Evidence::OldRequests {
            identity: &client.identity,
        }
    } else if has_paths && flow.operation.is_empty() {
        let reason = ": the server has too many paths to report; add a rule, or pass --ports-only";
        omit("some traffic", reason)
    } else if has_paths && operations::parse(&flow.operation).is_none() {
        let reason = ": a rule for it would allow every path; write one if you intend that";
        omit(&format!("`{}`", flow.operation.escape_debug()), reason)
    } else {
        Evidence::Call {
            identity: &client.identity,
            operation: if has_paths { &flow.operation } else { "" },
        }
    }
}

fn has_failed_early(error: &str) -> bool {
    ERROR_REASONS.contains(&error) && !FAILURES_AFTER_AUTHORIZATION.contains(&error)
}

fn has_only_denials(stats: &TrafficStats) -> bool {
    let mut codes = stats.status_counts().map(|(code, _)| code).peekable();
    codes.peek().is_some() && codes.all(|code| DENIAL_STATUSES.contains(&code))
}
