//! Queries the traffic statistics on behalf of a user.

use tonic::{Code, Status};
use xds_api::maille::v1::traffic_request::Dimension;
use xds_api::maille::v1::{TrafficRequest, TrafficResponse};

use super::permissions::TAP;
use super::principal::Principal;
use crate::fleet::TrafficBackend;
use controller_core::traffic::{TrafficAccess, Visibility};

/// Runs a query on the `visible` namespaces. Path templates also need the permission to tap.
pub(super) async fn query(
    backend: &dyn TrafficBackend,
    principal: &Principal,
    visible: Visibility,
    request: TrafficRequest,
) -> Result<TrafficResponse, Status> {
    let mut access = TrafficAccess {
        traffic: visible,
        paths: Visibility::none(),
    };
    // Each permission of a Kubernetes user can cost one review for each namespace.
    if request.group_by().any(|it| it == Dimension::Operation) {
        match principal.scoped_to(TAP).await {
            Ok(tapper) => access.paths = tapper.visibility(),
            Err(status) if status.code() == Code::PermissionDenied => {}
            Err(status) => return Err(status),
        }
    }
    backend.traffic(request, access).await
}
