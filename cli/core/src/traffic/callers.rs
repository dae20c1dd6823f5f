//! The tap at the callers of a target. A request that its caller's proxy ends, or that times out
//! there, never shows at the server with that reason.

use xds_api::maille::v1::{Direction, Flow, Mesh, TapRequest, TapResponse};

use super::errors::{is_denial, is_status};

/// Returns the tap on all callers of another tap's target.
pub fn callers_request(request: &TapRequest) -> TapRequest {
    TapRequest {
        target: request.from.clone(),
        direction: Direction::Outbound.into(),
        from: None,
        to: request.target.clone(),
        ..request.clone()
    }
}

/// Returns whether a caller's flow has a result that the target's own tap lacks.
pub fn is_missing_at_server(flow: &Flow) -> bool {
    let server = flow.server.as_ref();
    let is_tapped = server.is_some_and(|server| server.mesh() == Mesh::Native);
    // A caller denies a request before it selects a server, so this denial is the server's.
    let error = &flow.error;
    !is_tapped || !(error.is_empty() || is_status(error) || is_denial(error))
}

/// Reduces a response of the callers' tap to the traffic that the target's own tap lacks.
pub fn only_missing_at_server(mut response: TapResponse) -> TapResponse {
    let is_missing = |flow: &Option<Flow>| flow.as_ref().is_some_and(is_missing_at_server);
    response.events.retain(|event| is_missing(&event.flow));
    response.counts.retain(|count| is_missing(&count.flow));
    TapResponse {
        events: response.events,
        counts: response.counts,
        ..TapResponse::default()
    }
}
