//! The tap at the callers of a target. A request that its caller's proxy ends, or that times out
//! there, never shows at the server with that reason.

use xds_api::maille::v1::{Direction, Mesh, TapEvent, TapRequest, TapResponse};

use super::event::is_status;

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

/// Reduces a response of that tap to the events that the target's own tap lacks.
pub fn only_missing_at_server(mut response: TapResponse) -> TapResponse {
    let is_missing = |event: &TapEvent| {
        let Some(flow) = &event.flow else {
            return false;
        };
        let is_tapped = flow
            .server
            .as_ref()
            .is_some_and(|it| it.mesh() == Mesh::Native);
        !is_tapped || !(flow.error.is_empty() || is_status(&flow.error))
    };
    response.events.retain(is_missing);
    TapResponse {
        events: response.events,
        ..TapResponse::default()
    }
}
